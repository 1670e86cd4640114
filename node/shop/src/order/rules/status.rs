//! The status of an order: its names, the step of its checkout, and the status of its holds. Also its total.
//!
//! A hold is a reservation that a checkout has requested from a participant: payment, stock or delivery.
use corduroy_shop_proto::order as pb;
use pb::{HoldStatus, Participant, Status};

/// The names of a status. S1, S2 and S3 are reference systems: applications whose HTTP APIs the shop reimplements
/// (`tests/shop/coverage.md`). Each has its own names for the statuses, which its routes use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusNames {
    /// In Corduroy's own routes, such as `/orders/detail`, `/sagas` and `/accounts`, and in errors.
    pub own: &'static str,
    /// In `/orders/find` and `/orders/checkout`.
    pub s1: S1Status,
    /// In the lists and summaries of `/orders`, and in the index of orders by status.
    pub s2: &'static str,
    /// In `/order`.
    pub s3: &'static str,
}

/// The status of an order in the reference system S1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct S1Status {
    /// Whether the order is paid.
    pub paid: bool,
    /// `pending` or `completed`.
    pub name: &'static str,
}

impl StatusNames {
    /// The names for the status of an order. S3 has two more: after a failed checkout, and while all stock is held.
    pub fn of(order: &pb::Order) -> Self {
        let names = StatusNames::of_status(order.status());
        match order.status() {
            Status::Open if order.last_refusal.is_some() => StatusNames { s3: "ROLLED_BACK", ..names },
            Status::Reserving if hold_status(order, Participant::Stock) == HoldStatus::Held => {
                StatusNames { s3: "RESERVED", ..names }
            }
            _ => names,
        }
    }

    /// The names for a status, without the two that depend on more of the order.
    #[rustfmt::skip]
    pub fn of_status(status: Status) -> Self {
        let (own, (paid, name), s2, s3) = match status {
            Status::Open      => ("open",      (false, "pending"),   "New",       "PENDING"),
            Status::Reserving => ("reserving", (false, "pending"),   "Pending",   "PENDING"),
            Status::Releasing => ("releasing", (false, "pending"),   "Pending",   "PENDING"),
            Status::Confirmed => ("confirmed", (true,  "completed"), "Placed",    "COMPLETE"),
            Status::Delivered => ("delivered", (true,  "completed"), "Fulfilled", "COMPLETE"),
            Status::Cancelled => ("cancelled", (false, "completed"), "Cancelled", "CANCELLED"),
        };
        StatusNames { own, s1: S1Status { paid, name }, s2, s3 }
    }
}

/// The total of an order in cents: the sum of its lines, or the amount with tax. Lines without a price count as 0 until
/// the checkout prices them.
pub fn total(order: &pb::Order) -> i64 {
    order.gross
}

/// The combined status of a participant's holds in all partitions. `Asked`: an answer is missing, or there is no hold.
pub fn hold_status(order: &pb::Order, participant: Participant) -> HoldStatus {
    let holds = order.holds.iter().filter(|hold| hold.participant() == participant);
    let holds: Vec<HoldStatus> = holds.map(pb::Hold::status).collect();
    // Precedence: refused, then voided, then asked. The result is `Held` only if all holds are held.
    let first =
        [HoldStatus::Refused, HoldStatus::Voided, HoldStatus::Asked].into_iter().find(|one| holds.contains(one));
    first.unwrap_or(if holds.is_empty() { HoldStatus::Asked } else { HoldStatus::Held })
}

/// The participant whose answer the running checkout attempt waits for. `None`: no attempt is running.
pub fn step(order: &pb::Order) -> Option<Participant> {
    let open = match order.status() {
        Status::Reserving => order.holds.iter().find(|hold| hold.status() == HoldStatus::Asked),
        // Holds are released in reverse order.
        Status::Releasing => {
            order.holds.iter().rev().find(|hold| matches!(hold.status(), HoldStatus::Held | HoldStatus::Asked))
        }
        Status::Open | Status::Confirmed | Status::Delivered | Status::Cancelled => None,
    };
    open.map(pb::Hold::participant)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_refusing_partition_refuses_the_order() {
        use HoldStatus::{Asked, Held, Refused, Voided};
        let of = |statuses: &[HoldStatus]| {
            let hold = |status: &HoldStatus| pb::Hold {
                participant: Participant::Stock.into(),
                status: (*status).into(),
                ..pb::Hold::default()
            };
            let order = pb::Order { holds: statuses.iter().map(hold).collect(), ..pb::Order::default() };
            assert_eq!(hold_status(&order, Participant::Payment), Asked);
            hold_status(&order, Participant::Stock)
        };
        assert_eq!(of(&[]), Asked);
        assert_eq!(of(&[Asked, Held]), Asked);
        assert_eq!(of(&[Held, Held]), Held);
        assert_eq!(of(&[Voided, Voided]), Voided);
        assert_eq!(of(&[Voided, Refused]), Refused);
    }
}
