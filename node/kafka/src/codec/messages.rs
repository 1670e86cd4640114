//! The Kafka requests and responses that the port supports, each field with its protocol versions.
//!
//! **Invariant**: offsets, ids and epochs of a response default to -1, so a client cannot mistake an error for a success at offset 0.
use super::{Code, Field, Malformed, Reader};
use bytes::Bytes;
use std::ops::RangeInclusive;

/// Declares structs. A field is `name [versions]: Type = default`; without versions it is in all of them.
macro_rules! messages {
    ($($name:ident { $($field:ident $([$versions:expr])?: $type:ty $(= $default:expr)?),* $(,)? })*) => {$(
        #[derive(Debug)]
        pub struct $name {
            $(pub $field: $type),*
        }

        impl Default for $name {
            fn default() -> Self {
                $name { $($field: ($($default,)? <$type>::default(),).0),* }
            }
        }

        #[allow(unused_variables, unused_mut, reason = "a message may have no fields")]
        impl Field for $name {
            fn read(from: &mut Reader) -> Result<Self, Malformed> {
                let mut message = Self::default();
                $(if true $(&& $versions.contains(&from.version))? {
                    message.$field = from.read()?;
                })*
                Ok(message)
            }
            fn write(&self, to: &mut Vec<u8>, version: i16) {
                $(if true $(&& $versions.contains(&version))? {
                    self.$field.write(to, version);
                })*
            }
        }
    )*};
}

/// A request, with its key and its response.
pub trait Api: Field {
    const KEY: i16;
    type Response: Field;
}

macro_rules! apis {
    ($($key:literal $name:ident [$versions:expr] $response:ident,)*) => {
        /// The keys and versions that this port has.
        pub const APIS: &[(i16, RangeInclusive<i16>)] = &[$(($key, $versions)),*];

        #[derive(Debug)]
        pub enum Request {
            $($name($name)),*
        }

        $(impl Api for $name {
            const KEY: i16 = $key;
            type Response = $response;
        })*

        impl Request {
            /// Reads what follows the header.
            pub fn read(header: &RequestHeader, from: &mut Reader) -> Result<Self, Malformed> {
                from.version = header.version;
                match header.key {
                    $($key if $versions.contains(&header.version) => from.read().map(Request::$name),)*
                    // Any version of this request gets a response, which lists the supported versions.
                    ApiVersions::KEY => Ok(Request::ApiVersions(ApiVersions {})),
                    _ => Err("this port does not have that API or version"),
                }
            }

            pub fn name(&self) -> &'static str {
                match self {
                    $(Request::$name(_) => stringify!($name)),*
                }
            }
        }
    };
}

apis! {
    // The versions before 3 have older formats of records, which are refused. But librdkafka does not compress unless they are listed.
    0 Produce [0..=8] ProduceResponse,
    1 Fetch [4..=11] FetchResponse,
    2 ListOffsets [1..=5] ListOffsetsResponse,
    3 Metadata [0..=8] MetadataResponse,
    8 OffsetCommit [2..=7] OffsetCommitResponse,
    9 OffsetFetch [1..=5] OffsetFetchResponse,
    10 FindCoordinator [0..=2] FindCoordinatorResponse,
    11 JoinGroup [0..=5] JoinGroupResponse,
    12 Heartbeat [0..=3] HeartbeatResponse,
    13 LeaveGroup [0..=3] LeaveGroupResponse,
    14 SyncGroup [0..=3] SyncGroupResponse,
    15 DescribeGroups [0..=4] DescribeGroupsResponse,
    16 ListGroups [0..=2] ListGroupsResponse,
    17 SaslHandshake [0..=1] SaslHandshakeResponse,
    18 ApiVersions [0..=3] ApiVersionsResponse,
    19 CreateTopics [0..=4] CreateTopicsResponse,
    20 DeleteTopics [0..=3] DeleteTopicsResponse,
    22 InitProducerId [0..=1] InitProducerIdResponse,
    32 DescribeConfigs [1..=3] DescribeConfigsResponse,
    36 SaslAuthenticate [0..=1] SaslAuthenticateResponse,
    42 DeleteGroups [0..=1] DeleteGroupsResponse,
}

/// A topic with one element for each of its partitions. Most messages have a list of topics.
#[derive(Debug)]
pub struct Topic<P> {
    pub name: String,
    pub partitions: Vec<P>,
}

impl<P: Field> Field for Topic<P> {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        Ok(Topic { name: from.read()?, partitions: from.read()? })
    }
    fn write(&self, to: &mut Vec<u8>, version: i16) {
        self.name.write(to, version);
        self.partitions.write(to, version);
    }
}

/// Lists [`APIS`]. For an unknown version it is an error, in the format of version 0.
#[derive(Debug)]
pub struct ApiVersionsResponse;

impl Field for ApiVersionsResponse {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        (Code::read(from)? == Code::NONE).then_some(ApiVersionsResponse).ok_or("the version is not supported")
    }
    fn write(&self, to: &mut Vec<u8>, version: i16) {
        let (error, version) =
            if (0..=3).contains(&version) { (Code::NONE, version) } else { (Code::UNSUPPORTED_VERSION, 0) };
        // A flexible version has shorter lengths, and a number of tagged fields after each struct.
        let no_tags = (version == 3).then_some(0);

        error.write(to, version);
        match no_tags {
            Some(_) => to.push(APIS.len() as u8 + 1),
            None => (APIS.len() as u32).write(to, version),
        }
        for (key, versions) in APIS {
            [key, versions.start(), versions.end()].iter().for_each(|number| number.write(to, version));
            to.extend(no_tags);
        }

        if version > 0 {
            // The throttle time.
            0_i32.write(to, version);
        }
        to.extend(no_tags);
    }
}

// The number of a partition is unsigned here, so a negative one is out of range like any other.
messages! {
    RequestHeader { key: i16, version: i16, correlation_id: i32, client_id: String }
    ApiVersions {}
    SaslHandshake { mechanism: String }
    SaslHandshakeResponse { error: Code, mechanisms: Vec<String> }
    SaslAuthenticate { message: Bytes }
    SaslAuthenticateResponse { error: Code, text: Option<String>, message: Bytes, session_lifetime_ms [1..]: i64 }

    Metadata { topics: Option<Vec<String>>, allows_creation [4..]: bool = true, cluster_operations [8..]: bool, topic_operations [8..]: bool }
    MetadataResponse {
        throttle_ms [3..]: i32,
        brokers: Vec<Broker>,
        cluster_id [2..]: String,
        controller [1..]: i32 = -1,
        topics: Vec<TopicMetadata>,
        operations [8..]: i32 = i32::MIN,
    }
    Broker { id: i32 = -1, host: String, port: i32 = -1, rack [1..]: Option<String> }
    TopicMetadata { error: Code, name: String, is_internal [1..]: bool, partitions: Vec<PartitionMetadata>, operations [8..]: i32 = i32::MIN }
    PartitionMetadata {
        error: Code,
        index: u32,
        leader: i32 = -1,
        leader_epoch [7..]: i32 = -1,
        replicas: Vec<i32>,
        in_sync: Vec<i32>,
        offline [5..]: Vec<i32>,
    }

    CreateTopics { topics: Vec<TopicToCreate>, timeout_ms: i32, only_validates [1..]: bool }
    TopicToCreate { name: String, partitions: i32 = -1, replication: i16 = -1, assignments: Vec<ReplicaAssignment>, configs: Vec<Config> }
    ReplicaAssignment { index: u32, brokers: Vec<i32> }
    Config { name: String, value: Option<String> }
    CreateTopicsResponse { throttle_ms [2..]: i32, topics: Vec<CreationResult> }
    CreationResult { name: String, error: Code, text [1..]: Option<String> }
    DeleteTopics { names: Vec<String>, timeout_ms: i32 }
    DeleteTopicsResponse { throttle_ms [1..]: i32, topics: Vec<DeletionResult> }
    DeletionResult { name: String, error: Code }
    DescribeConfigs { resources: Vec<Resource>, with_synonyms: bool, with_documentation [3..]: bool }
    Resource { kind: i8, name: String, keys: Vec<String> }
    DescribeConfigsResponse { throttle_ms: i32, resources: Vec<ResourceConfigs> }
    ResourceConfigs { error: Code, text: Option<String>, kind: i8, name: String, configs: Vec<ConfigEntry> }
    ConfigEntry {
        name: String,
        value: String,
        is_read_only: bool = true,
        source: i8,
        is_sensitive: bool,
        synonym_count: i32,
        value_type [3..]: i8,
        documentation [3..]: Option<String>,
    }

    InitProducerId { transactional_id: Option<String>, timeout_ms: i32 }
    InitProducerIdResponse { throttle_ms: i32, error: Code, id: i64 = -1, epoch: i16 = -1 }
    Produce { transactional_id [3..]: Option<String>, acks: i16 = -1, timeout_ms: i32, topics: Vec<Topic<ProducePartition>> }
    ProducePartition { index: u32, records: Bytes }
    ProduceResponse { topics: Vec<Topic<ProduceResult>>, throttle_ms [1..]: i32 }
    ProduceResult {
        index: u32,
        error: Code,
        offset: i64 = -1,
        append_time [2..]: i64 = -1,
        start [5..]: i64 = -1,
        record_error_count [8..]: i32,
        text [8..]: Option<String>,
    }

    Fetch {
        replica: i32 = -1,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32,
        isolation: i8,
        session [7..]: i32,
        session_epoch [7..]: i32 = -1,
        topics: Vec<Topic<FetchPartition>>,
        forgotten [7..]: Vec<Topic<u32>>,
        rack [11..]: String,
    }
    FetchPartition { index: u32, leader_epoch [9..]: i32 = -1, offset: i64, start [5..]: i64 = -1, max_bytes: i32 }
    FetchResponse { throttle_ms: i32, error [7..]: Code, session [7..]: i32, topics: Vec<Topic<FetchResult>> }
    FetchResult {
        index: u32,
        error: Code,
        high_watermark: i64 = -1,
        last_stable: i64 = -1,
        start [5..]: i64 = -1,
        aborted_count: i32,
        preferred_replica [11..]: i32 = -1,
        records: Bytes,
    }
    ListOffsets { replica: i32 = -1, isolation [2..]: i8, topics: Vec<Topic<OffsetQuery>> }
    OffsetQuery { index: u32, leader_epoch [4..]: i32 = -1, timestamp: i64 }
    ListOffsetsResponse { throttle_ms [2..]: i32, topics: Vec<Topic<OffsetResult>> }
    OffsetResult { index: u32, error: Code, timestamp: i64 = -1, offset: i64 = -1, leader_epoch [4..]: i32 = -1 }

    FindCoordinator { key: String, kind [1..]: i8 }
    FindCoordinatorResponse { throttle_ms [1..]: i32, error: Code, text [1..]: Option<String>, id: i32 = -1, host: String, port: i32 = -1 }
    JoinGroup {
        group: String,
        session_timeout_ms: u32,
        rebalance_timeout_ms [1..]: i32 = -1,
        member: String,
        instance [5..]: Option<String>,
        protocol_type: String,
        protocols: Vec<NamedBytes>,
    }
    NamedBytes { name: String, bytes: Bytes }
    JoinGroupResponse {
        throttle_ms [2..]: i32,
        error: Code,
        generation: i32 = -1,
        protocol: String,
        leader: String,
        member: String,
        members: Vec<MemberMetadata>,
    }
    MemberMetadata { member: String, instance [5..]: Option<String>, metadata: Bytes }
    SyncGroup { group: String, generation: i32, member: String, instance [3..]: Option<String>, assignments: Vec<NamedBytes> }
    SyncGroupResponse { throttle_ms [1..]: i32, error: Code, assignment: Bytes }
    Heartbeat { group: String, generation: i32, member: String, instance [3..]: Option<String> }
    HeartbeatResponse { throttle_ms [1..]: i32, error: Code }
    LeaveGroup { group: String, member [0..=2]: String, members [3..]: Vec<MemberId> }
    MemberId { member: String, instance: Option<String> }
    LeaveGroupResponse { throttle_ms [1..]: i32, error: Code, members [3..]: Vec<LeaveResult> }
    LeaveResult { id: MemberId, error: Code }
    ListGroups {}
    ListGroupsResponse { throttle_ms [1..]: i32, error: Code, groups: Vec<GroupListing> }
    GroupListing { name: String, protocol_type: String }
    DescribeGroups { names: Vec<String>, with_operations [3..]: bool }
    DescribeGroupsResponse { throttle_ms [1..]: i32, groups: Vec<GroupDescription> }
    GroupDescription {
        error: Code,
        name: String,
        state: String,
        protocol_type: String,
        protocol: String,
        members: Vec<MemberDescription>,
        operations [3..]: i32 = i32::MIN,
    }
    MemberDescription { member: String, instance [4..]: Option<String>, client: String, host: String, metadata: Bytes, assignment: Bytes }
    DeleteGroups { names: Vec<String> }
    DeleteGroupsResponse { throttle_ms: i32, groups: Vec<DeletionResult> }
    // The first fields of a member's metadata and of its assignment, if the protocol type of the group is "consumer".
    ConsumerSubscription { version: i16, topics: Vec<String> }
    ConsumerAssignment { version: i16, topics: Vec<Topic<u32>> }

    OffsetCommit {
        group: String,
        generation: i32 = -1,
        member: String,
        instance [7..]: Option<String>,
        retention_ms [2..=4]: i64 = -1,
        topics: Vec<Topic<CommitPartition>>,
    }
    CommitPartition { index: u32, offset: i64, leader_epoch [6..]: i32 = -1, metadata: String }
    OffsetCommitResponse { throttle_ms [3..]: i32, topics: Vec<Topic<CommitResult>> }
    CommitResult { index: u32, error: Code }
    OffsetFetch { group: String, topics: Option<Vec<Topic<u32>>> }
    OffsetFetchResponse { throttle_ms [3..]: i32, topics: Vec<Topic<CommittedOffset>>, error [2..]: Code }
    CommittedOffset { index: u32, offset: i64 = -1, leader_epoch [5..]: i32 = -1, metadata: String, error: Code }

    BatchHeader {
        offset: i64,
        length: u32,
        leader_epoch: i32 = -1,
        magic: i8 = 2,
        crc: u32,
        attributes: i16,
        last_offset_delta: i32,
        first_time: i64,
        max_time: i64,
        producer: i64 = -1,
        epoch: i16 = -1,
        sequence: i32 = -1,
        count: i32,
    }
}
