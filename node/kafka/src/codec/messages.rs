//! The Kafka requests and responses that the port supports, each field with its protocol versions.
//!
//! **Invariant**: offsets, ids and epochs of a response default to -1, so a client cannot mistake an error for a success at offset 0.
use super::{Code, Field, Malformed, Reader, Writer};
use bytes::Bytes;
use std::ops::RangeInclusive;

/// Declares structs. A field is `name [versions]: Type = default`; without versions it is in all of them. A request or a response
/// has `[flexible 9]` after its name if it is flexible from version 9 on.
macro_rules! messages {
    ($($name:ident $([flexible $flexible:literal])? { $($field:ident $([$versions:expr])?: $type:ty $(= $default:expr)?),* $(,)? })*) => {$(
        #[derive(Debug)]
        pub struct $name {
            $(pub $field: $type),*
        }

        impl Default for $name {
            fn default() -> Self {
                $name { $($field: ($($default,)? <$type>::default(),).0),* }
            }
        }

        #[allow(unused_mut, reason = "a message may have no fields")]
        impl Field for $name {
            fn read(from: &mut Reader) -> Result<Self, Malformed> {
                $(if from.version >= $flexible {
                    from.begin_flexible()?;
                })?
                let mut message = Self::default();
                $(if true $(&& $versions.contains(&from.version))? {
                    message.$field = from.read()?;
                })*
                from.end_struct()?;
                Ok(message)
            }
            fn put(&self, to: &mut Writer<'_>) {
                $(if to.version >= $flexible {
                    to.begin_flexible();
                })?
                $(if true $(&& $versions.contains(&to.version))? {
                    self.$field.put(to);
                })*
                to.end_struct();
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
    3 Metadata [0..=10] MetadataResponse,
    8 OffsetCommit [1..=7] OffsetCommitResponse,
    9 OffsetFetch [1..=7] OffsetFetchResponse,
    10 FindCoordinator [0..=2] FindCoordinatorResponse,
    11 JoinGroup [0..=5] JoinGroupResponse,
    12 Heartbeat [0..=3] HeartbeatResponse,
    13 LeaveGroup [0..=3] LeaveGroupResponse,
    14 SyncGroup [0..=3] SyncGroupResponse,
    15 DescribeGroups [0..=4] DescribeGroupsResponse,
    16 ListGroups [0..=5] ListGroupsResponse,
    17 SaslHandshake [0..=1] SaslHandshakeResponse,
    18 ApiVersions [0..=3] ApiVersionsResponse,
    19 CreateTopics [0..=4] CreateTopicsResponse,
    20 DeleteTopics [0..=3] DeleteTopicsResponse,
    22 InitProducerId [0..=4] InitProducerIdResponse,
    32 DescribeConfigs [0..=3] DescribeConfigsResponse,
    33 AlterConfigs [0..=1] AlterConfigsResponse,
    35 DescribeLogDirs [0..=1] DescribeLogDirsResponse,
    36 SaslAuthenticate [0..=1] SaslAuthenticateResponse,
    37 CreatePartitions [0..=1] CreatePartitionsResponse,
    42 DeleteGroups [0..=1] DeleteGroupsResponse,
    44 IncrementalAlterConfigs [0..=0] AlterConfigsResponse,
    47 OffsetDelete [0..=0] OffsetDeleteResponse,
}

/// A topic with one element for each of its partitions. Most messages have a list of topics.
#[derive(Debug)]
pub struct Topic<P> {
    pub name: String,
    pub partitions: Vec<P>,
}

impl<P: Field> Field for Topic<P> {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        let topic = Topic { name: from.read()?, partitions: from.read()? };
        from.end_struct()?;
        Ok(topic)
    }
    fn put(&self, to: &mut Writer<'_>) {
        self.name.put(to);
        self.partitions.put(to);
        to.end_struct();
    }
}

/// Lists [`APIS`]. For an unknown version it is an error, in the format of version 0.
#[derive(Debug)]
pub struct ApiVersionsResponse;

impl Field for ApiVersionsResponse {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        (Code::read(from)? == Code::NONE).then_some(ApiVersionsResponse).ok_or("the version is not supported")
    }
    fn put(&self, to: &mut Writer<'_>) {
        let is_supported = (0..=3).contains(&to.version);
        let error = if is_supported { Code::NONE } else { Code::UNSUPPORTED_VERSION };
        // The header of this response is never flexible.
        to.is_flexible = to.version == 3;

        error.put(to);
        to.length(APIS.len() as i32);
        for (key, versions) in APIS {
            [key, versions.start(), versions.end()].iter().for_each(|number| number.put(to));
            to.end_struct();
        }

        if is_supported && to.version > 0 {
            // The throttle time.
            0_i32.put(to);
        }
        to.end_struct();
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

    Metadata [flexible 9] {
        topics: Option<Vec<TopicName>>,
        allows_creation [4..]: bool = true,
        cluster_operations [8..]: bool,
        topic_operations [8..]: bool,
    }
    // An id of 0 means that the topic has none.
    TopicName { id [10..]: u128, name: String }
    MetadataResponse [flexible 9] {
        throttle_ms [3..]: i32,
        brokers: Vec<Broker>,
        cluster_id [2..]: String,
        controller [1..]: i32 = -1,
        topics: Vec<TopicMetadata>,
        operations [8..]: i32 = i32::MIN,
    }
    Broker { id: i32 = -1, host: String, port: i32 = -1, rack [1..]: Option<String> }
    TopicMetadata {
        error: Code,
        name: String,
        id [10..]: u128,
        is_internal [1..]: bool,
        partitions: Vec<PartitionMetadata>,
        operations [8..]: i32 = i32::MIN,
    }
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
    CreatePartitions { topics: Vec<TopicToGrow>, timeout_ms: i32, only_validates: bool }
    TopicToGrow { name: String, total: i32, assignments: Option<Vec<NewReplicas>> }
    NewReplicas { brokers: Vec<i32> }
    CreatePartitionsResponse { throttle_ms: i32, topics: Vec<GrowthResult> }
    GrowthResult { name: String, error: Code, text: Option<String> }
    DeleteTopics { names: Vec<String>, timeout_ms: i32 }
    DeleteTopicsResponse { throttle_ms [1..]: i32, topics: Vec<DeletionResult> }
    DeletionResult { name: String, error: Code }
    DescribeConfigs { resources: Vec<Resource>, with_synonyms [1..]: bool, with_documentation [3..]: bool }
    Resource { kind: i8, name: String, keys: Vec<String> }
    DescribeConfigsResponse { throttle_ms: i32, resources: Vec<ResourceConfigs> }
    ResourceConfigs { error: Code, text: Option<String>, kind: i8, name: String, configs: Vec<ConfigEntry> }
    ConfigEntry {
        name: String,
        value: String,
        is_read_only: bool,
        is_default [0..=0]: bool,
        source [1..]: i8,
        is_sensitive: bool,
        synonym_count [1..]: i32,
        value_type [3..]: i8,
        documentation [3..]: Option<String>,
    }
    AlterConfigs { resources: Vec<NewConfigs>, only_validates: bool }
    NewConfigs { kind: i8, name: String, configs: Vec<Config> }
    IncrementalAlterConfigs { resources: Vec<ConfigChanges>, only_validates: bool }
    ConfigChanges { kind: i8, name: String, changes: Vec<ConfigChange> }
    ConfigChange { name: String, operation: i8, value: Option<String> }
    AlterConfigsResponse { throttle_ms: i32, resources: Vec<AlterationResult> }
    AlterationResult { error: Code, text: Option<String>, kind: i8, name: String }
    DescribeLogDirs { topics: Option<Vec<Topic<u32>>> }
    DescribeLogDirsResponse { throttle_ms: i32, directories: Vec<LogDirectory> }
    LogDirectory { error: Code, path: String, topics: Vec<Topic<ReplicaSize>> }
    ReplicaSize { index: u32, bytes: i64, lag: i64, is_future: bool }

    InitProducerId [flexible 2] { transactional_id: Option<String>, timeout_ms: i32, id [3..]: i64 = -1, epoch [3..]: i16 = -1 }
    InitProducerIdResponse [flexible 2] { throttle_ms: i32, error: Code, id: i64 = -1, epoch: i16 = -1 }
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
    ListGroups [flexible 3] { states [4..]: Vec<String>, types [5..]: Vec<String> }
    ListGroupsResponse [flexible 3] { throttle_ms [1..]: i32, error: Code, groups: Vec<GroupListing> }
    GroupListing { name: String, protocol_type: String, state [4..]: String, kind [5..]: String }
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
    CommitPartition { index: u32, offset: i64, leader_epoch [6..]: i32 = -1, time [1..=1]: i64 = -1, metadata: String }
    OffsetCommitResponse { throttle_ms [3..]: i32, topics: Vec<Topic<CommitResult>> }
    CommitResult { index: u32, error: Code }
    OffsetFetch [flexible 6] { group: String, topics: Option<Vec<Topic<u32>>>, requires_stable [7..]: bool }
    OffsetFetchResponse [flexible 6] { throttle_ms [3..]: i32, topics: Vec<Topic<CommittedOffset>>, error [2..]: Code }
    CommittedOffset { index: u32, offset: i64 = -1, leader_epoch [5..]: i32 = -1, metadata: String, error: Code }
    OffsetDelete { group: String, topics: Vec<Topic<u32>> }
    OffsetDeleteResponse { error: Code, throttle_ms: i32, topics: Vec<Topic<CommitResult>> }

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
