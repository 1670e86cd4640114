//! The rights that the routes need. A change needs [`Write`] for each service to which its handler sends commands: the
//! leader of a partition checks every command again.
use corduroy_node::access::{
    Right::{Admin, Read, Write},
    RouteAccess::{self, Needs},
};

pub(super) const READ_ACCOUNTS: RouteAccess = Needs(&[Read("account")]);
pub(super) const READ_ACTIVITY: RouteAccess = Needs(&[Read("activity")]);
pub(super) const READ_CAMPAIGNS: RouteAccess = Needs(&[Read("campaign")]);
pub(super) const READ_DELIVERIES: RouteAccess = Needs(&[Read("delivery")]);
pub(super) const READ_ORDERS: RouteAccess = Needs(&[Read("order")]);
pub(super) const READ_PAYMENTS: RouteAccess = Needs(&[Read("payment")]);
pub(super) const READ_STOCK: RouteAccess = Needs(&[Read("stock")]);
pub(super) const READ_VOUCHERS: RouteAccess = Needs(&[Read("voucher")]);

pub(super) const WRITE_ACCOUNTS: RouteAccess = Needs(&[Write("account")]);
pub(super) const WRITE_CAMPAIGNS: RouteAccess = Needs(&[Write("campaign")]);
pub(super) const WRITE_ORDERS: RouteAccess = Needs(&[Write("order")]);
pub(super) const WRITE_PAYMENTS: RouteAccess = Needs(&[Write("payment")]);
pub(super) const WRITE_STOCK: RouteAccess = Needs(&[Write("stock")]);
pub(super) const WRITE_VOUCHERS: RouteAccess = Needs(&[Write("voucher")]);

pub(super) const ADMIN: RouteAccess = Needs(&[Admin]);
/// The request names what it reads, and its handler checks the right.
pub(super) const SIGNED_IN: RouteAccess = Needs(&[]);
