//! References and aliases of orders. A reference, such as `OS000017-ORD`, is the order number as people see it. An alias is a key of the
//! order service whose state is only the id of an order. Ids contain no slash, so the key of an alias cannot be mistaken for an id.

/// Key prefix of the aliases of confirmed orders that are not delivered yet. The first one is delivered next.
pub const DUE: &str = "due/";
/// Key prefix of the aliases by order number.
pub(crate) const REF: &str = "ref/";

/// The reference of the order with this number, such as `OS000017-ORD`.
pub fn order_ref(number: u64) -> String {
    format!("OS{number:06}-ORD")
}

/// The order number in a reference. Case is ignored. `None`: the text is not a reference.
pub fn parse_ref(text: &str) -> Option<u64> {
    let digits = text.get(2..)?.get(..text.len().checked_sub(6)?)?;
    let number = digits.parse().ok()?;
    // Each number has exactly one reference: without a sign, and with zeros only up to six digits.
    (number > 0 && order_ref(number).eq_ignore_ascii_case(text)).then_some(number)
}

/// The key of the alias for an order number.
pub fn ref_key(number: u64) -> String {
    format!("{REF}{number}")
}

/// The partition that contains the order with this number.
pub fn partition_of_ref(number: u64, partitions: u32) -> u32 {
    let partition = number.saturating_sub(1) % u64::from(partitions.max(1));
    u32::try_from(partition).unwrap_or_default()
}

/// The key of the alias of an order that is confirmed and not delivered. These keys sort by order date, in microseconds
/// since 1970, and then by id.
pub fn due_key(order_date: u64, order: &str) -> String {
    format!("{DUE}{order_date:016x}/{order}")
}

/// The number of the next order in a partition with `counter` numbered orders. Each of n partitions uses every n-th number, so order
/// numbers are unique over all partitions (INV-6). `None`: no number is left.
pub(crate) fn number(counter: u64, partition: u32, partitions: u32) -> Option<u64> {
    counter.checked_mul(u64::from(partitions.max(1)))?.checked_add(u64::from(partition))?.checked_add(1)
}

/// The inverse of [`number`]. `None`: the number belongs to another partition.
pub(crate) fn counter(number: u64, partition: u32, partitions: u32) -> Option<u64> {
    let before = number.checked_sub(1)?.checked_sub(u64::from(partition))?;
    let partitions = u64::from(partitions.max(1));
    before.is_multiple_of(partitions).then_some(before / partitions)
}
