//! The list of all problems.
use axum::http::StatusCode;

/// A kind of problem. Its name is stable, and clients can rely on it.
#[derive(Debug, PartialEq, Eq)]
pub struct Kind {
    /// The last part of `type` in a problem: `/problems/{name}`.
    pub name: &'static str,
    /// HTTP status.
    pub status: StatusCode,
    /// Short summary, the same for all problems of this kind.
    pub title: &'static str,
    /// Why the problem occurs.
    pub cause: &'static str,
    /// What the client can do.
    pub remedy: &'static str,
}

impl Kind {
    /// The kind with this name, or `refused` if there is none.
    pub fn named(name: &str) -> &'static Kind {
        find(name).unwrap_or(&REFUSED)
    }
}

/// The kind with this name.
pub fn find(name: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.name == name)
}

const REFUSED: Kind = kind(
    "refused",
    StatusCode::CONFLICT,
    "Refused by the service",
    "A service refused the request for a reason without a page of its own.",
    "See the detail of the error.",
);

const fn kind(
    name: &'static str,
    status: StatusCode,
    title: &'static str,
    cause: &'static str,
    remedy: &'static str,
) -> Kind {
    Kind { name, status, title, cause, remedy }
}

const CHECK_ID: &str =
    "Check the id. To find what another node has just created, send the session token of that reply.";
const TRY_LATER: &str = "This request has changed nothing; an earlier one with the same idempotency key still may. \
                         Wait for the time in Retry-After, then retry with the same key.";

/// All kinds of problems.
#[rustfmt::skip]
pub const KINDS: &[Kind] = &[
    kind("malformed", StatusCode::BAD_REQUEST, "Malformed request",
        "It is not valid JSON, a field is missing or has the wrong type, or a number, a date or an id is invalid.",
        "Correct the fields that the errors name. An id has 1 to 64 characters of A-Z a-z 0-9 . _ ~ -"),
    kind("not-signed-in", StatusCode::UNAUTHORIZED, "Not signed in",
        "The request has no valid token. It may be revoked or expired, or belong to another cluster.",
        "Send a token in the header Authorization: Bearer cdy_... An administrator makes one with: corduroy access token NAME --role reader"),
    kind("not-allowed", StatusCode::FORBIDDEN, "Not allowed",
        "The token is valid, but its rules do not allow this request.",
        "Ask an administrator for the right that the detail names. To add one: corduroy access allow NAME RULE"),
    kind("not-signed", StatusCode::UNAUTHORIZED, "Missing or invalid signature",
        "The message has no signature, an old one, or one that matches none of the secrets in inbox.secrets.",
        "Sign the message as Standard Webhooks specifies, with a secret that both sides know, and send it immediately."),
    kind("cross-site", StatusCode::FORBIDDEN, "Cross-site request",
        "According to the browser, a page of another origin sent the request. Its user may not know.",
        "Send it from a page of this node, or from a program other than a browser."),
    kind("unknown-host", StatusCode::MISDIRECTED_REQUEST, "Unknown host name",
        "The request names a host that is not this node. Malicious web pages whose name points to this machine do that (DNS rebinding).",
        "Use an IP address or localhost, or add the name to gateway.names in the configuration of the node."),
    kind("not-found", StatusCode::NOT_FOUND, "Not found",
        "No route has this path.", "See /openapi.json for all routes."),
    kind("unknown-order", StatusCode::NOT_FOUND, "Unknown order", "No order has this id or ref.", CHECK_ID),
    kind("unknown-item", StatusCode::NOT_FOUND, "Unknown item",
        "No item has this id, or the order has no line for it.", CHECK_ID),
    kind("unknown-user", StatusCode::NOT_FOUND, "Unknown user",
        "No user has this id, or the customer has no events yet.", CHECK_ID),
    kind("unknown-delivery", StatusCode::NOT_FOUND, "Unknown delivery",
        "The order has no delivery: it is not confirmed, or needs no delivery.", CHECK_ID),
    kind("unknown-voucher", StatusCode::NOT_FOUND, "Unknown voucher", "No voucher has this code.", CHECK_ID),
    kind("unknown-campaign", StatusCode::NOT_FOUND, "Unknown campaign", "No campaign has this id.", CHECK_ID),
    kind("unknown-event", StatusCode::NOT_FOUND, "Unknown event", "No event has this id.", CHECK_ID),
    kind("unknown-dead-letter", StatusCode::NOT_FOUND, "Unknown dead letter",
        "No dead letter of this partition has this id.", CHECK_ID),
    kind("unknown-aggregate", StatusCode::NOT_FOUND, "Unknown aggregate",
        "The service has no events for this key, or had none at the requested time.",
        "Check the key and the time. Orders are found by id or reference, all others by key."),
    kind("unknown-subscription", StatusCode::NOT_FOUND, "Unknown webhook",
        "No webhook has this id.", CHECK_ID),
    kind("unknown-topic", StatusCode::NOT_FOUND, "Unknown topic", "No topic has this name.", CHECK_ID),
    kind("no-undelivered-order", StatusCode::NOT_FOUND, "No undelivered order",
        "All confirmed orders are delivered.", "Create an order first."),
    kind("method-not-allowed", StatusCode::METHOD_NOT_ALLOWED, "Method not allowed",
        "The path exists, but not with this method.", "Use a method that the Allow header lists."),
    kind("out-of-stock", StatusCode::CONFLICT, "Insufficient stock",
        "The order needs more pieces of an item than are free.", "Order less, or retry when there is more stock."),
    kind("out-of-credit", StatusCode::CONFLICT, "Insufficient credit",
        "The order costs more than the user has.", "Add funds, then retry."),
    kind("account-missing", StatusCode::CONFLICT, "The customer has no account",
        "The order names a user that does not exist.", "Create the user, add funds, then retry."),
    kind("item-missing", StatusCode::CONFLICT, "An item of the order does not exist",
        "A line of the order names an unknown item.", "Remove the line, or create the item."),
    kind("price-changed", StatusCode::CONFLICT, "The price has changed",
        "The price in the order is not the price of the item.", "Place an order with the current price."),
    kind("no-delivery-slot", StatusCode::CONFLICT, "No delivery slot",
        "All possible delivery days are full.", "Retry later: each day adds a new delivery day."),
    kind("checkout-timeout", StatusCode::CONFLICT, "Checkout timeout",
        "A service did not answer in time. Reserved money and stock are released.", "Check out again."),
    kind("checkout-cancelled", StatusCode::CONFLICT, "The checkout was cancelled",
        "The order was cancelled or replaced during its checkout.", "Check the order."),
    kind("order-closed", StatusCode::CONFLICT, "The order can no longer change",
        "The order is confirmed, delivered or cancelled.", "Place another order."),
    kind("order-busy", StatusCode::CONFLICT, "The order is being checked out",
        "A checkout is running, or releases what it reserved.", "Wait for the time in Retry-After, then retry."),
    kind("id-conflict", StatusCode::CONFLICT, "Another order has this id",
        "An order with this id and different content exists.", "Choose a new id."),
    kind("not-deliverable", StatusCode::CONFLICT, "The order cannot be delivered",
        "Only confirmed orders are delivered.", "Check it out first."),
    kind("voucher-redeemed", StatusCode::CONFLICT, "The voucher is already redeemed",
        "A voucher can be redeemed once.", "Use another voucher."),
    kind("voucher-expired", StatusCode::CONFLICT, "The voucher has expired", "Its validity period is over.", "Use another voucher."),
    kind("voucher-owner", StatusCode::CONFLICT, "The voucher belongs to another customer",
        "Only the customer who earned a voucher can redeem it.", "Use another voucher."),
    kind("dead-letter-settled", StatusCode::CONFLICT, "The dead letter is already settled",
        "It was retried or discarded before.", "Nothing is left to do."),
    REFUSED,
    kind("no-longer-kept", StatusCode::GONE, "The records are no longer kept",
        "The request needs records that were deleted, as the retention of their topic allows.", "Read from the offset `start` on, or ask for the current state."),
    kind("precondition-failed", StatusCode::PRECONDITION_FAILED, "Precondition failed",
        "The resource has changed: If-Match names another version.", "Read it again, then apply the change to the current version."),
    kind("too-slow", StatusCode::REQUEST_TIMEOUT, "Request timeout",
        "The body did not arrive within 30 seconds.", "Nothing has changed. Send the request again without delay."),
    kind("too-large", StatusCode::PAYLOAD_TOO_LARGE, "The request is too large",
        "The maximum size of a body is 1 MiB.", "Split the request."),
    kind("unsupported-encoding", StatusCode::UNSUPPORTED_MEDIA_TYPE, "Unsupported Content-Encoding",
        "The body of the request is compressed.", "Send it uncompressed, without the header Content-Encoding."),
    kind("rule-violated", StatusCode::UNPROCESSABLE_ENTITY, "Invalid value",
        "The request is well-formed, but a value is not allowed, such as a negative amount.",
        "Correct the fields that the errors name."),
    kind("idempotency-mismatch", StatusCode::UNPROCESSABLE_ENTITY, "The idempotency key is in use",
        "A different request was sent with this key.", "Use a new key for each new request."),
    kind("rate-limited", StatusCode::TOO_MANY_REQUESTS, "Too many requests",
        "The caller exceeded its rate, or has too many idempotency keys (idempotency.quota).",
        TRY_LATER),
    kind("fault", StatusCode::INTERNAL_SERVER_ERROR, "Internal error of the service",
        "This is a defect. The request is stored as a dead letter and has not changed anything.",
        "Tell an operator, who can retry the dead letter after the defect is fixed."),
    kind("no-quorum", StatusCode::SERVICE_UNAVAILABLE, "A partition has no leader",
        "A majority of its nodes is unreachable, or a new leader is being elected.", TRY_LATER),
    kind("overloaded", StatusCode::SERVICE_UNAVAILABLE, "Overloaded",
        "The queue of the node is full.", TRY_LATER),
    kind("disk-full", StatusCode::INSUFFICIENT_STORAGE, "The disks are full",
        "The nodes that store this data have too little free space. Reads still work.",
        "This request has changed nothing; an earlier one with the same idempotency key still may. Free space on the disks \
         that the detail names. Then retry with the same key."),
    kind("outcome-unknown", StatusCode::GATEWAY_TIMEOUT, "Outcome unknown",
        "The request timed out. It may have taken effect, or still may.",
        "Retry with the same idempotency key to get the result. The request takes effect at most once."),
];
