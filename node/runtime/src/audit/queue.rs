//! Records of this node that are not in the audit log yet.
use super::AuditRecord;
use corduroy_log::{LogError, RefusedConnections};
use std::{
    collections::BTreeMap,
    mem,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::sync::mpsc;

/// Maximum number of actions that wait.
const QUEUE_LENGTH: usize = 1000;
/// How long an action waits for room in the queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of different refusals within a minute. Further ones are counted together, as [`FURTHER`]. Also the
/// maximum number of different sign-ins. Further ones are counted without their addresses.
const MAX_REFUSALS: usize = 1000;
const FURTHER: &str = "further requests";

/// A request or a sign-in, for the audit log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AuditEvent {
    /// Name of the principal. Empty: nobody is signed in.
    pub principal: String,
    /// Address of the client, if known.
    pub address: Option<IpAddr>,
    /// What was requested, such as `create topic orders`.
    pub action: String,
}

/// The queue of a node for its audit log.
#[derive(Debug)]
pub(crate) struct AuditQueue {
    /// `None`: this node has no audit log.
    actions: Option<mpsc::Sender<AuditRecord>>,
    /// The refusals of the current minute.
    refusals: Mutex<BTreeMap<AuditEvent, AuditRecord>>,
    /// The sign-ins of the current minute, with the number of their repetitions.
    sign_ins: Mutex<BTreeMap<AuditEvent, AuditRecord>>,
    /// Deletions that did not fit into the queue.
    deletions: Mutex<BTreeMap<AuditEvent, AuditRecord>>,
}

impl AuditQueue {
    /// Returns the other end, too, for the writer. `enabled`: whether there is an audit log.
    pub(crate) fn new(enabled: bool) -> (Arc<Self>, mpsc::Receiver<AuditRecord>) {
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let actions = enabled.then_some(sender);
        let refusals = Mutex::default();
        let sign_ins = Mutex::default();
        (Arc::new(AuditQueue { actions, refusals, sign_ins, deletions: Mutex::default() }), receiver)
    }

    /// Records a sign-in. Equal ones within the same minute become one more record: a client without any rights could
    /// fill the disks with them.
    ///
    /// # Errors
    /// As [`AuditQueue::record_action`].
    pub(crate) async fn record_sign_in(&self, event: AuditEvent) -> Result<(), LogError> {
        if self.actions.is_none() || self.is_repeated(&event) {
            return Ok(());
        }
        self.record_action(event).await
    }

    /// Whether there was an equal sign-in in this minute. Then it is counted.
    fn is_repeated(&self, event: &AuditEvent) -> bool {
        let mut sign_ins = self.sign_ins.lock().unwrap_or_else(PoisonError::into_inner);
        let mut event = event.clone();
        if sign_ins.len() >= MAX_REFUSALS && !sign_ins.contains_key(&event) {
            // One client can have very many addresses.
            event.address = None;
        }
        if let Some(record) = sign_ins.get_mut(&event) {
            record.count += 1;
            return true;
        }
        sign_ins.insert(event.clone(), AuditRecord { count: 0, ..AuditRecord::new(event, true) });
        false
    }

    /// Records an action of an operator or administrator before it is carried out.
    ///
    /// # Errors
    /// [`LogError::Unavailable`] if the queue stays full. The action must be refused then.
    pub(crate) async fn record_action(&self, event: AuditEvent) -> Result<(), LogError> {
        let Some(actions) = &self.actions else { return Ok(()) };
        // The log lines of the node have it, too, if the node ends before the record is written.
        tracing::info!(?event, "audit");
        let queued = actions.send_timeout(AuditRecord::new(event, true), QUEUE_TIMEOUT).await;
        queued.map_err(|_| {
            let why = "the audit log takes no records, and nothing is done without one: are most nodes running?";
            LogError::Unavailable(why.into())
        })
    }

    /// As [`AuditQueue::record_action`], for an action that deletes records. Full disks fill the queue, and only such an
    /// action frees them. So it may also wait with the counted records.
    pub(crate) async fn record_deletion(&self, event: AuditEvent) -> Result<(), LogError> {
        let Err(error) = self.record_action(event.clone()).await else { return Ok(()) };
        let mut deletions = self.deletions.lock().unwrap_or_else(PoisonError::into_inner);
        if deletions.len() >= MAX_REFUSALS {
            return Err(error);
        }
        let counted = deletions.entry(event.clone()).and_modify(|record| record.count += 1);
        counted.or_insert_with(|| AuditRecord::new(event, true));
        Ok(())
    }

    /// Counts a refused request. Equal ones become one record per minute.
    pub(crate) fn record_refusal(&self, mut event: AuditEvent) {
        if self.actions.is_none() {
            return;
        }
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        if refusals.len() >= MAX_REFUSALS && !refusals.contains_key(&event) {
            event = AuditEvent { principal: String::new(), address: None, action: FURTHER.into() };
        }
        let counted = refusals.entry(event.clone()).and_modify(|record| record.count += 1);
        counted.or_insert_with(|| AuditRecord::new(event, false));
    }

    /// Counts the connections that a port refuses, as [`AuditQueue::record_refusal`] does for requests.
    pub(crate) fn refused_connections(self: &Arc<Self>, port: u16) -> RefusedConnections {
        let queue = self.clone();
        RefusedConnections::new(move |address, reason| {
            let action = format!("connect to port {port}: {reason}");
            queue.record_refusal(AuditEvent { principal: String::new(), address, action });
        })
    }

    /// Removes and returns the refusals, repeated sign-ins and waiting deletions.
    pub(crate) fn take_counted(&self) -> Vec<AuditRecord> {
        let counted = [&self.refusals, &self.sign_ins, &self.deletions]
            .into_iter()
            .flat_map(|records| mem::take(&mut *records.lock().unwrap_or_else(PoisonError::into_inner)).into_values());
        counted.filter(|record| record.count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv6Addr;

    fn event(action: impl Into<String>) -> AuditEvent {
        AuditEvent { principal: "ada".into(), address: None, action: action.into() }
    }

    #[tokio::test]
    async fn action_is_refused_when_the_queue_stays_full() {
        let (queue, mut written) = AuditQueue::new(true);
        for number in 0..QUEUE_LENGTH {
            queue.record_action(event(number.to_string())).await.expect("there is room");
        }
        let refused = queue.record_action(event("late")).await.expect_err("nothing is written");
        assert!(matches!(refused, LogError::Unavailable(_)), "{refused}");
        assert_eq!(written.recv().await.expect("a record").action, "0");
        queue.record_action(event("next")).await.expect("there is room again");
    }

    #[test]
    fn equal_refusals_are_summed_and_their_number_is_limited() {
        let (queue, _written) = AuditQueue::new(true);
        for number in 0..2 * (MAX_REFUSALS + 5) {
            queue.record_refusal(event((number % (MAX_REFUSALS + 5)).to_string()));
        }
        let refusals = queue.take_counted();
        assert_eq!(refusals.len(), MAX_REFUSALS + 1);
        let further = refusals.iter().find(|record| record.action == FURTHER).expect("five did not fit");
        assert_eq!((further.count, &*further.principal), (10, ""));
        assert!(refusals.iter().all(|record| record.count == 2 || record.action == FURTHER));
        assert!(queue.take_counted().is_empty());
    }

    #[tokio::test]
    async fn repeated_sign_ins_are_one_more_record() {
        let (queue, mut written) = AuditQueue::new(true);
        for _ in 0..QUEUE_LENGTH + 10 {
            queue.record_sign_in(event("sign in")).await.expect("they do not fill the queue");
        }
        assert_eq!(written.recv().await.map(|record| record.count), Some(1));
        assert!(written.try_recv().is_err(), "the others are counted");
        let counted = queue.take_counted();
        assert_eq!(counted.iter().map(|record| record.count).collect::<Vec<_>>(), [QUEUE_LENGTH as u64 + 9]);
        assert!(counted[0].allowed);
        queue.record_sign_in(event("sign in")).await.expect("there is room");
        assert!(written.try_recv().is_ok() && queue.take_counted().is_empty(), "another minute, one sign-in");
    }

    #[tokio::test]
    async fn sign_ins_from_very_many_addresses_are_counted_together() {
        let (queue, mut written) = AuditQueue::new(true);
        let mut records = 0;
        for number in 0..MAX_REFUSALS as u128 + 10 {
            let address = Some(Ipv6Addr::from(number).into());
            queue.record_sign_in(AuditEvent { address, ..event("sign in") }).await.expect("there is room");
            records += usize::from(written.try_recv().is_ok());
        }
        assert_eq!(records, MAX_REFUSALS + 1);
        assert_eq!(queue.take_counted().iter().map(|record| record.count).collect::<Vec<_>>(), [9]);
    }

    #[tokio::test]
    async fn deletion_is_recorded_although_the_queue_is_full() {
        let (queue, _written) = AuditQueue::new(true);
        while queue.record_action(event("back up the cluster")).await.is_ok() {}
        queue.record_deletion(event("delete topic clicks")).await.expect("it frees the disk");
        assert!(matches!(&queue.take_counted()[..], [record] if record.allowed && record.count == 1));
    }

    #[tokio::test]
    async fn node_without_audit_log_accepts_every_action() {
        let (queue, written) = AuditQueue::new(false);
        drop(written);
        queue.record_action(event("create topic orders")).await.expect("there is nothing to wait for");
        queue.record_refusal(event("read orders"));
        assert!(queue.take_counted().is_empty());
    }
}
