//! The kinds of errors ("problems") in the shop's HTTP responses. Each has a name, a status, a title, a cause and advice for the client.
use corduroy::axum::http::StatusCode;
use corduroy::http::ProblemKind;

const CHECK_ID: &str =
    "Check the id. To find what another node has just created, send the session token of that reply.";

#[rustfmt::skip]
pub(crate) const NO_UNDELIVERED_ORDER: ProblemKind = ProblemKind::new("no-undelivered-order", StatusCode::NOT_FOUND, "No undelivered order",
    "All confirmed orders are delivered.", "Create an order first.");

#[rustfmt::skip]
pub(crate) const NOT_SIGNED: ProblemKind = ProblemKind::new("not-signed", StatusCode::UNAUTHORIZED, "Missing or invalid signature",
    "The message has no signature, an old one, or one that matches none of the secrets in inbox.secrets.",
    "Sign the message as Standard Webhooks specifies, with a secret that both sides know, and send it immediately.");

#[rustfmt::skip]
pub(crate) const PRICE_CHANGED: ProblemKind = ProblemKind::new("price-changed", StatusCode::CONFLICT, "The price has changed",
    "The price in the order is not the price of the item.", "Place an order with the current price.");

#[rustfmt::skip]
pub(crate) const KINDS: &[ProblemKind] = &[
    NOT_SIGNED,
    ProblemKind::new("unknown-order", StatusCode::NOT_FOUND, "Unknown order", "No order has this id or ref.", CHECK_ID),
    ProblemKind::new("unknown-item", StatusCode::NOT_FOUND, "Unknown item",
        "No item has this id, or the order has no line for it.", CHECK_ID),
    ProblemKind::new("unknown-user", StatusCode::NOT_FOUND, "Unknown user",
        "No user has this id, or the customer has no events yet.", CHECK_ID),
    ProblemKind::new("unknown-delivery", StatusCode::NOT_FOUND, "Unknown delivery",
        "The order has no delivery: it is not confirmed, or needs no delivery.", CHECK_ID),
    ProblemKind::new("unknown-voucher", StatusCode::NOT_FOUND, "Unknown voucher", "No voucher has this code.", CHECK_ID),
    ProblemKind::new("unknown-campaign", StatusCode::NOT_FOUND, "Unknown campaign", "No campaign has this id.", CHECK_ID),
    ProblemKind::new("unknown-event", StatusCode::NOT_FOUND, "Unknown event", "No event has this id.", CHECK_ID),
    ProblemKind::new("unknown-offer", StatusCode::NOT_FOUND, "Unknown offer", "The campaign has no offer for this customer.", CHECK_ID),
    ProblemKind::new("offer-redeemed", StatusCode::CONFLICT, "The offer is already redeemed",
        "An offer can be redeemed once. After that it cannot be changed or withdrawn.", "Make an offer in another campaign."),
    ProblemKind::new("campaign-not-live", StatusCode::CONFLICT, "The campaign is not live",
        "An offer can be redeemed only between the start and the end of its campaign.", "Check the dates of the campaign."),
    NO_UNDELIVERED_ORDER,
    ProblemKind::new("out-of-stock", StatusCode::CONFLICT, "Insufficient stock",
        "The order needs more pieces of an item than are free.", "Order less, or retry when there is more stock."),
    ProblemKind::new("out-of-credit", StatusCode::CONFLICT, "Insufficient credit",
        "The order costs more than the user has.", "Add funds, then retry."),
    ProblemKind::new("account-missing", StatusCode::CONFLICT, "The customer has no account",
        "The order names a user that does not exist.", "Create the user, add funds, then retry."),
    ProblemKind::new("item-missing", StatusCode::CONFLICT, "An item of the order does not exist",
        "A line of the order names an unknown item.", "Remove the line, or create the item."),
    PRICE_CHANGED,
    ProblemKind::new("no-delivery-slot", StatusCode::CONFLICT, "No delivery slot",
        "All possible delivery days are full.", "Retry later: each day adds a new delivery day."),
    ProblemKind::new("checkout-timeout", StatusCode::CONFLICT, "Checkout timeout",
        "A service did not answer in time. Reserved money and stock are released.", "Check out again."),
    ProblemKind::new("checkout-cancelled", StatusCode::CONFLICT, "The checkout was cancelled",
        "The order was cancelled or replaced during its checkout.", "Check the order."),
    ProblemKind::new("order-closed", StatusCode::CONFLICT, "The order can no longer change",
        "The order is confirmed, delivered or cancelled.", "Place another order."),
    ProblemKind::new("order-busy", StatusCode::CONFLICT, "The order is being checked out",
        "A checkout is running, or releases what it reserved.", "Wait for the time in Retry-After, then retry.").retryable(),
    ProblemKind::new("id-conflict", StatusCode::CONFLICT, "Another order has this id",
        "An order with this id and different content exists.", "Choose a new id."),
    ProblemKind::new("not-deliverable", StatusCode::CONFLICT, "The order cannot be delivered",
        "Only confirmed orders are delivered.", "Check it out first."),
    ProblemKind::new("voucher-redeemed", StatusCode::CONFLICT, "The voucher is already redeemed",
        "A voucher can be redeemed once.", "Use another voucher."),
    ProblemKind::new("voucher-expired", StatusCode::CONFLICT, "The voucher has expired", "Its validity period is over.", "Use another voucher."),
    ProblemKind::new("voucher-owner", StatusCode::CONFLICT, "The voucher belongs to another customer",
        "Only the customer who earned a voucher can redeem it.", "Use another voucher."),
];
