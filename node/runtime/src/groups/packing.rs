//! The form in which a group is stored and sent between nodes. No I/O.
//!
//! The members of a group usually read the same topics, and a Kafka member names them once more for each of its assignors. A
//! *packed* group leaves out what a member has in common with the one before it.
use corduroy_proto::groups::Group;

pub(super) fn pack(mut group: Group) -> Group {
    // Begin with the last member, so that the one before it is still complete.
    for index in (1..group.members.len()).rev() {
        let (earlier, later) = group.members.split_at_mut(index);
        let before = &earlier[index - 1];
        let member = &mut later[0];

        if member.subscriptions == before.subscriptions {
            member.subscriptions = Vec::new();
            member.repeats_subscriptions = true;
        }
        for (protocol, other) in member.protocols.iter_mut().zip(&before.protocols) {
            let common = protocol.metadata.iter().zip(&other.metadata).take_while(|(own, other)| own == other).count();
            protocol.metadata = protocol.metadata.slice(common..);
            protocol.repeated_bytes = common as u32;
        }
    }
    group
}

pub(super) fn unpack(mut group: Group) -> Group {
    for index in 1..group.members.len() {
        let (earlier, later) = group.members.split_at_mut(index);
        let before = &earlier[index - 1];
        let member = &mut later[0];

        if member.repeats_subscriptions {
            member.subscriptions.clone_from(&before.subscriptions);
            member.repeats_subscriptions = false;
        }
        for (protocol, other) in member.protocols.iter_mut().zip(&before.protocols) {
            let common = other.metadata.len().min(protocol.repeated_bytes as usize);
            protocol.metadata = [&other.metadata[..common], &protocol.metadata[..]].concat().into();
            protocol.repeated_bytes = 0;
        }
    }
    group
}
