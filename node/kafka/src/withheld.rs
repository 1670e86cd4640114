//! Withholds partitions from the assignments of consumers while this node reaches no majority of their replicas.
//!
//! A group's offset is stored in the partition that it refers to, and Kafka clients read nothing until they have the offsets of all their
//! partitions. So one unavailable partition would stop a consumer on all others. A member is told to rejoin when one of its partitions
//! loses or regains its majority.
use crate::{
    codec::{Field as _, Reader, messages::ConsumerAssignment},
    context::Context,
    groups::CONSUMER,
};
use bytes::Bytes;
use corduroy_proto::groups::{ClassicAssignment, Group, TopicPartitions};

/// The assignors whose members accept fewer partitions than their leader has given them. Those of Kafka Streams do not.
const PLAIN_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

/// The assignment of the member that got this answer from the coordinator.
pub(crate) fn own_assignment(answer: &Group) -> Option<&ClassicAssignment> {
    answer.members.first()?.assignment.as_ref()
}

/// The partitions that must be withheld now from the member that got this answer.
pub(crate) fn due(cx: &Context, answer: &Group) -> Vec<TopicPartitions> {
    let is_plain = answer
        .classic
        .as_ref()
        .is_some_and(|group| group.protocol_type == CONSUMER && PLAIN_ASSIGNORS.contains(&&*group.protocol));
    let Some(assignment) = own_assignment(answer).filter(|_| is_plain) else { return Vec::new() };

    let lost = assignment.topics.iter().map(|assigned| without_majority(cx, assigned));
    lost.filter(|lost| !lost.partitions.is_empty()).collect()
}

/// Those of the given partitions that have no majority.
fn without_majority(cx: &Context, TopicPartitions { topic, partitions }: &TopicPartitions) -> TopicPartitions {
    let lost = partitions.iter().copied().filter(|index| cx.lacks_majority(topic, *index));
    TopicPartitions { topic: topic.clone(), partitions: lost.collect() }
}

/// Whether the member that got this answer must get another assignment.
pub(crate) fn has_changed(cx: &Context, answer: &Group) -> bool {
    own_assignment(answer).is_some_and(|own| own.withheld != due(cx, answer))
}

/// An encoded assignment without some of its partitions.
pub(crate) fn remove(encoded: Bytes, withheld: &[TopicPartitions]) -> Bytes {
    let mut reader = Reader::new(encoded.clone(), 0);
    let Some(mut assignment) = reader.read::<ConsumerAssignment>().ok().filter(|_| !withheld.is_empty()) else {
        return encoded;
    };

    for topic in &mut assignment.topics {
        let of_topic = || withheld.iter().filter(|withheld| withheld.topic == topic.name);
        topic.partitions.retain(|index| !of_topic().any(|withheld| withheld.partitions.contains(index)));
    }

    let mut bytes = Vec::new();
    assignment.write(&mut bytes, 0);
    bytes.extend(reader.into_rest());
    bytes.into()
}
