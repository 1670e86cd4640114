//! The service of a partition on this node: whether it runs, and whether this replica may lead it.
//!
//! Raft may elect any replica whose log is long enough. One that [may not lead](Partition::may_lead) executes nothing, and transfers
//! the leadership to one that may (`health::watch`).
use super::Partition;
use crate::{decoding::ServiceFault, id::NodeId};
use std::sync::MutexGuard;

impl Partition {
    /// Why the service has stopped on this replica, if it has. It stays stopped until the partition is opened again.
    #[doc(hidden)]
    pub fn service_fault(&self) -> Option<&ServiceFault> {
        self.core.applied.service_fault()
    }

    /// Stops the service on this replica. The replica still stores entries, and votes.
    #[doc(hidden)]
    pub fn stop_service(&self, fault: ServiceFault) {
        self.core.applied.stop_service(fault);
    }

    /// Waits until the service has stopped on this replica. `None`: the partition was closed first.
    pub(crate) async fn await_service_fault(&self) -> Option<&ServiceFault> {
        self.core.applied.wait_for_term(|applied| applied.is_closed() || applied.service_fault().is_some()).await;
        self.service_fault()
    }

    /// After the service has stopped: lets the views free its state, and wakes the group, so that it transfers its leadership.
    pub(crate) fn leave_service(&self) {
        self.core.host.views.detach(self.core.id);
        self.wake();
    }

    /// Whether this replica may execute the inputs of its service when it leads: the service runs here, and its build does not have to
    /// wait for a majority.
    #[doc(hidden)]
    pub fn may_lead(&self) -> bool {
        !self.core.applied.lacks_machine() && self.may_be_led_by(self.core.host.node)
    }

    /// Whether the replica of a node may lead, according to the cluster map.
    pub(crate) fn may_be_led_by(&self, node: NodeId) -> bool {
        !self.followers_only().contains(&node)
    }

    pub(crate) fn set_followers_only(&self, nodes: &[NodeId]) {
        let before = std::mem::replace(&mut *self.followers_only(), nodes.into());
        if before != nodes {
            self.wake();
        }
    }

    fn followers_only(&self) -> MutexGuard<'_, Vec<NodeId>> {
        self.core.followers_only.lock().expect("no panic while it is locked")
    }

    /// At a leader that may not lead: a voter that may, and has all entries.
    pub(crate) fn service_successor(&self) -> Option<NodeId> {
        if self.may_lead() {
            return None;
        }

        let matched = self.match_indexes()?;
        let last = self.last()?.index;

        // The next in the placement order after this node, so that two which do not know of each other's stop cannot take turns. A
        // replica that moves away is not in that order, and comes last.
        let mut order = self.order().to_vec();
        let own = order.iter().position(|node| *node == self.core.host.node);
        order.rotate_left(own.unwrap_or(0));

        // A node that shuts down has just handed this leadership over, and must not get it back.
        let leaving = self.core.host.vitals.replicas(|_| true).into_iter().filter(|other| other.condition.leaving);
        let leaving = Vec::from_iter(leaving.map(|other| other.node));

        let mut candidates = order.into_iter().chain(matched.keys().copied()).filter(|node| !leaving.contains(node));
        candidates.find(|node| self.may_be_led_by(*node) && matched.get(node) == Some(&last))
    }
}
