//! The gRPC service `Log`: appends, reads, subscriptions and cursors (consumer offsets stored in the log). It decodes requests,
//! calls the partitions of this node, and encodes their answers. `api/entrance.rs` has the checks that all protocols share.
use super::{
    access::Caller,
    append_stream, convert,
    error_codes::Failure,
    lookup,
    message_memory::{EncodedStream, ResponseMemory},
    message_size, subscribe,
    turns::CallTurns,
};
use crate::{
    api::{
        entrance::{self, CursorChange, CursorPath, History, RequestError},
        shared::Shared,
    },
    security::access::{NotSignedIn, QuotaPermit},
};
use corduroy_log::{AppendOptions, CLUSTER_TOPIC, Consistency, Leadership, Log, LogError, Partition};
use corduroy_proto::v1::{
    self,
    cursor_call::{Action, Commit},
    log_server,
};
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use tonic::{Request, Response, Status, Streaming};

/// Bytes of a page if the reader gives no limit.
pub(super) const DEFAULT_PAGE: u64 = 1 << 20;
/// Largest page in bytes. [`message_size`] has the exact limit of a response.
pub(super) const MAX_PAGE: u64 = 4 << 20;

/// The Log service of one node.
pub(super) struct LogApi {
    shared: Shared,
}

impl LogApi {
    pub(super) fn new(shared: Shared) -> Self {
        LogApi { shared }
    }

    fn log(&self) -> Result<&Log, Status> {
        self.shared.log().map_err(|error| Failure::new(&error, None).into_status())
    }

    fn status(&self, error: &LogError) -> Status {
        Failure::new(error, self.shared.opened()).into_status()
    }

    /// Splits a request into its sender and its message.
    fn split<T>(&self, request: Request<T>) -> Result<(Caller, T), Status> {
        Caller::split(&self.shared, request)
    }

    fn refusal(&self, error: &RequestError) -> Status {
        Failure::of_request(error, self.shared.opened()).into_status()
    }

    /// A partition that the sender of a request may read.
    fn partition(&self, caller: &Caller, topic: &str, partition: u32) -> Result<Partition, Status> {
        caller.entrance().check_read(topic).map_err(|error| self.refusal(&error))?;
        self.log()?.partition(topic, partition).map_err(|error| self.status(&error))
    }

    /// Runs a lookup in a topic as one of the few queries that its sender may have at once.
    async fn query<T>(
        &self,
        caller: &Caller,
        topic: &str,
        lookup: impl Future<Output = Result<T, LogError>>,
    ) -> Result<T, Status> {
        let share = caller.entrance().share();
        let _slot = share.query_slot().await;
        let found = lookup.await.map_err(|error| self.status(&error))?;

        // The right may have ended while the call waited.
        caller.entrance().check_read(topic).map_err(|error| self.refusal(&error))?;
        Ok(found)
    }

    /// Checks that a reader's offset is still valid. Returns the id of the cluster's last restore from a backup.
    fn check_position(
        &self,
        caller: &Caller,
        topic: &str,
        partition: u32,
        offset: u64,
        stored: History,
    ) -> Result<u64, Status> {
        let checked = caller.entrance().check_position(topic, partition, offset, stored);
        checked.map(|current| current.restore_id).map_err(|error| self.refusal(&error))
    }

    /// Refuses a cursor change that another node has forwarded, unless it has a stamp (an id and an epoch that order the
    /// client's calls). A forwarded change may have been delayed for any time, and without a stamp it could undo a later one.
    fn check_forwarded<T>(&self, request: &Request<T>, stamp: Option<&v1::CallStamp>) -> Result<(), Status> {
        if stamp.is_none() && request.metadata().contains_key(super::forward::FORWARDED) {
            let why =
                "a change of a cursor that another node passes on needs a stamp, so that it cannot undo a later one";
            return Err(self.status(&LogError::Invalid(why.into())));
        }
        Ok(())
    }

    /// Changes a cursor in a partition that this node leads.
    async fn change_cursor(
        &self,
        caller: &Caller,
        v1::CursorRequest { topic, partition, name, stamp }: v1::CursorRequest,
        change: CursorChange,
        action: Action,
    ) -> Result<v1::CursorResponse, Status> {
        let apply = async {
            let mut call = v1::CursorCall { name: name.clone(), action: Some(action), ..v1::CursorCall::default() };
            if let Some(stamp) = &stamp {
                call.producer = convert::producer_id(&caller.principal, &stamp.producer)?.0.to_vec().into();
                call.epoch = stamp.epoch;
            }
            let is_repeated = stamp.is_some_and(|stamp| stamp.is_repeated);
            self.shared.log()?.partition(&topic, partition)?.change_cursor_for_client(&call, is_repeated).await
        };

        let path = CursorPath { topic: &topic, partition, name: &name };
        let changed = caller.entrance().change_cursor(path, change, Box::pin(apply)).await;
        let cursor = changed.map_err(|error| self.refusal(&error))?;
        Ok(v1::CursorResponse { cursor: cursor.map(|cursor| cursor.to_wire(name)) })
    }
}

/// The topic id and restore id that a reader has stored with its offset. `topic_id` is 0 if the request has none.
fn history(topic_id: u32, restore_id: Option<u64>) -> History {
    History { topic_id: Some(topic_id).filter(|id| *id != 0), restore_id }
}

/// An append, with its partition on this node.
pub(super) struct RoutedAppend {
    pub(super) topic: String,
    /// Number of the partition.
    pub(super) number: u32,
    pub(super) partition: Partition,
    pub(super) records: Vec<v1::Record>,
    pub(super) options: AppendOptions,
    /// Charges the decoded records to their sender's memory quota, until this is dropped.
    pub(super) memory: QuotaPermit,
}

/// Finds the partition of an append, and refuses requests that no partition would accept, or whose sender may not write
/// the topic. The topic name is checked first, so after any other error the name is valid, and therefore short.
pub(super) fn route_append(
    shared: &Shared,
    caller: &Caller,
    request: v1::AppendRequest,
) -> Result<RoutedAppend, Box<Failure>> {
    let failure = |error: LogError| Box::new(Failure::new(&error, shared.opened()));
    caller.entrance().check_append(&request.topic).map_err(|error| Failure::of_request(&error, shared.opened()))?;

    let bytes = request.records.iter().map(entrance::decoded_bytes).sum();
    let memory = shared.shares().memory().take(&caller.name().into(), bytes);
    find_partition(shared, caller, request, memory.ok_or_else(Failure::no_message_memory)?).map_err(failure)
}

fn find_partition(
    shared: &Shared,
    caller: &Caller,
    request: v1::AppendRequest,
    memory: QuotaPermit,
) -> Result<RoutedAppend, LogError> {
    let v1::AppendRequest { topic, partition, records, producer, expect } = request;
    if records.is_empty() {
        return Err(LogError::Invalid("an append needs at least one record".into()));
    }

    let options = convert::append_options(&caller.principal, producer, expect)?;
    entrance::check_producer_partition(&options, partition)?;
    let (number, partition) = entrance::to_append(shared.log()?, &topic, partition, &records)?;
    Ok(RoutedAppend { topic, number, partition, records, options, memory })
}

#[tonic::async_trait]
impl log_server::Log for LogApi {
    async fn append(&self, request: Request<v1::AppendRequest>) -> Result<Response<v1::AppendResponse>, Status> {
        let (caller, request) = self.split(request)?;
        let RoutedAppend { topic, number, partition, records, options, memory: _memory } =
            route_append(&self.shared, &caller, request)?;

        let append = async {
            let place = caller.entrance().begin_append(&topic, number, &records, self.shared.append_timeout()).await?;
            place.submit(&partition, &records, &options)
        };
        let answer = append.await.map_err(|error| self.status(&error))?;
        let ack = answer.await;
        Ok(Response::new(ack.map_err(|error| self.status(&error))?.into()))
    }

    type AppendStreamStream = BoxStream<'static, Result<v1::AppendStreamResponse, Status>>;

    async fn append_stream(
        &self,
        request: Request<Streaming<v1::AppendStreamRequest>>,
    ) -> Result<Response<Self::AppendStreamStream>, Status> {
        self.log()?;
        let turns = CallTurns::of(request.extensions());
        let (caller, requests) = self.split(request)?;
        append_stream::serve(self.shared.clone(), caller, turns.meter(requests)).map(Response::new)
    }

    async fn read(&self, request: Request<v1::ReadRequest>) -> Result<Response<v1::ReadResponse>, Status> {
        let (caller, request) = self.split(request)?;
        let partition = self.partition(&caller, &request.topic, request.partition)?;
        let restore_id = self.check_position(
            &caller,
            &request.topic,
            request.partition,
            request.offset,
            history(request.topic_id, request.restore_id),
        )?;

        let max_bytes = request.max_bytes.unwrap_or(DEFAULT_PAGE).min(MAX_PAGE);
        let max_records = request.max_records.unwrap_or(u32::MAX);
        let consistency = Consistency::from_wire(request.consistency, request.session_offset);
        // Wait for other nodes first, so that a partition without a majority keeps no slot.
        partition.offsets(consistency).await.map_err(|error| self.status(&error))?;
        let _slot = caller.entrance().begin_read(&request.topic).await.map_err(|error| self.refusal(&error))?;
        let page = partition.read(request.offset, max_bytes, max_records, Consistency::Stale).await;
        let page = page.map_err(|error| self.status(&error))?;

        let mut records = convert::stored_records(page.records);
        // The client continues after the last record of the response, so it requests the excess records again.
        drop(message_size::split_off_excess(&mut records));
        self.shared.metrics().sent(records.len() as u64, convert::stored_bytes(&records));
        Ok(Response::new(v1::ReadResponse {
            records,
            start_offset: page.start,
            end_offset: page.end,
            restore_id,
            topic_id: partition.id().topic(),
        }))
    }

    type SubscribeStream = BoxStream<'static, Result<v1::SubscribeResponse, Status>>;

    async fn subscribe(
        &self,
        request: Request<Streaming<v1::SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let memory = request.extensions().get::<ResponseMemory>().cloned().expect("every call of a server has it");
        let turns = CallTurns::of(request.extensions());
        let (mut caller, mut requests) = self.split(request)?;
        let start = subscribe::first(&mut requests).await?;
        caller.renew()?;

        let partition = self.partition(&caller, &start.topic, start.partition)?;
        let restore_id = self.check_position(
            &caller,
            &start.topic,
            start.partition,
            start.offset,
            history(start.topic_id, start.restore_id),
        )?;

        let waiting = caller.entrance().begin_wait(1);
        let waiting = waiting.ok_or_else(|| Failure::not_signed_in(NotSignedIn::OverQuota).into_status())?;
        let subscriber = subscribe::Subscriber { caller, requests: turns.meter(requests), memory, _waiting: waiting };
        let messages = subscribe::serve(self.shared.clone(), subscriber, partition, start, restore_id);

        let mut response = Response::new(stream::empty().boxed());
        response.extensions_mut().insert(EncodedStream::new(messages));
        Ok(response)
    }

    async fn commit_cursor(
        &self,
        request: Request<v1::CommitCursorRequest>,
    ) -> Result<Response<v1::CursorResponse>, Status> {
        self.check_forwarded(&request, request.get_ref().stamp.as_ref())?;
        let (caller, request) = self.split(request)?;
        let v1::CommitCursorRequest { topic, partition, name, offset, fence, metadata, stamp, is_owner, .. } = request;
        if is_owner && stamp.is_none() {
            return Err(self.status(&LogError::Invalid("a commit with is_owner needs a stamp".into())));
        }

        let cursor = v1::CursorRequest { topic, partition, name, stamp };
        let stored = history(request.topic_id, request.restore_id);
        let change = CursorChange::Commit { offset, stored, metadata_bytes: metadata.len() };
        let action = Action::Commit(Commit { offset, fence, metadata, is_owner });
        self.change_cursor(&caller, cursor, change, action).await.map(Response::new)
    }

    async fn acquire_cursor(
        &self,
        request: Request<v1::CursorRequest>,
    ) -> Result<Response<v1::CursorResponse>, Status> {
        self.check_forwarded(&request, request.get_ref().stamp.as_ref())?;
        let (caller, request) = self.split(request)?;
        self.change_cursor(&caller, request, CursorChange::Acquire, Action::Acquire(true)).await.map(Response::new)
    }

    async fn delete_cursor(
        &self,
        request: Request<v1::CursorRequest>,
    ) -> Result<Response<v1::DeleteCursorResponse>, Status> {
        self.check_forwarded(&request, request.get_ref().stamp.as_ref())?;
        let (caller, request) = self.split(request)?;
        self.change_cursor(&caller, request, CursorChange::Delete, Action::Delete(true)).await?;
        Ok(Response::new(v1::DeleteCursorResponse {}))
    }

    async fn fetch_cursor(
        &self,
        request: Request<v1::FetchCursorRequest>,
    ) -> Result<Response<v1::FetchCursorResponse>, Status> {
        let (caller, request) = self.split(request)?;
        let partition = self.partition(&caller, &request.topic, request.partition)?;
        let consistency = Consistency::from_wire(request.consistency, request.session_offset);
        let restore_id = self.check_position(&caller, &request.topic, request.partition, 0, History::default())?;

        // Not from the replica alone: an added partition may still have to inherit the cursor.
        let cursor = self.log()?.cursor(&request.topic, request.partition, &request.name, consistency).await;
        let cursor = cursor.map_err(|error| self.status(&error))?;
        let cursor = cursor.map(|cursor| cursor.to_wire(request.name));
        Ok(Response::new(v1::FetchCursorResponse { cursor, topic_id: partition.id().topic(), restore_id }))
    }

    async fn list_cursors(
        &self,
        request: Request<v1::ListCursorsRequest>,
    ) -> Result<Response<v1::ListCursorsResponse>, Status> {
        let (caller, request) = self.split(request)?;
        let partition = self.partition(&caller, &request.topic, request.partition)?;
        let consistency = Consistency::from_wire(request.consistency, request.session_offset);
        let cursors = self.query(&caller, &request.topic, partition.cursors(consistency)).await?;

        let cursors = cursors.into_iter().filter(|(name, _)| *name > request.after);
        let mut cursors: Vec<v1::Cursor> = cursors.map(|(name, cursor)| cursor.to_wire(name)).collect();
        let more = !message_size::split_off_excess(&mut cursors).is_empty();
        Ok(Response::new(v1::ListCursorsResponse { cursors, more }))
    }

    async fn offset_for_time(
        &self,
        request: Request<v1::OffsetForTimeRequest>,
    ) -> Result<Response<v1::OffsetForTimeResponse>, Status> {
        let (caller, request) = self.split(request)?;
        let partition = self.partition(&caller, &request.topic, request.partition)?;
        let topic = request.topic.clone();
        self.query(&caller, &topic, lookup::offset_for_time(&partition, request)).await.map(Response::new)
    }

    async fn read_key(&self, request: Request<v1::ReadKeyRequest>) -> Result<Response<v1::ReadKeyResponse>, Status> {
        let (caller, request) = self.split(request)?;
        let partition = self.partition(&caller, &request.topic, request.partition)?;
        let topic = request.topic.clone();
        self.query(&caller, &topic, lookup::read_key(&partition, request, self.shared.metrics()))
            .await
            .map(Response::new)
    }

    async fn offsets(&self, request: Request<v1::OffsetsRequest>) -> Result<Response<v1::OffsetsResponse>, Status> {
        let (caller, request) = self.split(request)?;
        caller.entrance().check_offsets(&request.topic).map_err(|error| self.refusal(&error))?;
        let partition =
            self.log()?.partition(&request.topic, request.partition).map_err(|error| self.status(&error))?;

        let consistency = Consistency::from_wire(request.consistency, request.session_offset);
        let kept = partition.offsets(consistency).await.map_err(|error| self.status(&error))?;
        Ok(Response::new(v1::OffsetsResponse { start_offset: kept.start, end_offset: kept.end }))
    }

    async fn metadata(&self, request: Request<v1::MetadataRequest>) -> Result<Response<v1::MetadataResponse>, Status> {
        let log = self.log()?;
        let (caller, v1::MetadataRequest { topic }) = self.split(request)?;
        if !topic.is_empty() {
            caller.require_read_or_write(&topic)?;
        }

        let partitions = if topic.is_empty() { Vec::new() } else { self.routes(log, &topic)? };
        let nodes = log.nodes().into_iter().map(|node| v1::Endpoint { id: node.id, grpc: node.grpc }).collect();
        let batch_bytes = self.shared.config().log.limits.batch_bytes;
        Ok(Response::new(v1::MetadataResponse { nodes, partitions, node: log.node(), batch_bytes }))
    }
}

impl LogApi {
    /// The partitions of a topic, with their leaders and terms.
    fn routes(&self, log: &Log, name: &str) -> Result<Vec<v1::PartitionMetadata>, Status> {
        let replicas = match name {
            CLUSTER_TOPIC => log.leadership(name, 0).map(|map| vec![map.replicas]),
            _ => log.find_topic(name).map(|topic| topic.partitions),
        };
        let replicas = replicas.map_err(|error| self.status(&error))?;

        let route = |(partition, replicas)| {
            let Leadership { leader, term, .. } = log.leadership(name, partition).unwrap_or_default();
            v1::PartitionMetadata { partition, leader, replicas, term }
        };
        Ok((0..).zip(replicas).map(route).collect())
    }
}
