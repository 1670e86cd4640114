//! Counts the records and headers of an append while its message arrives, so that their memory is reserved before they are decoded.
//! An empty record has two bytes in a message, and a hundred in memory.
use corduroy_log::NewRecord;

/// Bytes of a decoded record or header, in a list that grows by doubling.
const ELEMENT_BYTES: usize = 2 * size_of::<NewRecord>();
/// Wire types of protobuf, in the lowest three bits of a key.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

/// Follows the fields of one message.
#[derive(Debug, Default)]
pub(super) struct DecodedSize {
    /// The numbers of the fields that are counted, from the outermost message to the innermost.
    path: &'static [u64],
    /// Whether the method takes many messages.
    is_stream: bool,
    position: usize,
    /// Where the open messages on that path end.
    ends: Vec<usize>,
    /// The key of the current field, once it has arrived.
    key: Option<u64>,
    /// What has arrived of a varint, and the number of its bits.
    number: u64,
    bits: u32,
    /// Bytes of a value that are still to be skipped.
    skip: usize,
    /// The message has a group or is invalid, so any two bytes may be an element.
    is_lost: bool,
    elements: usize,
}

impl DecodedSize {
    /// For the messages of a method, such as `/corduroy.v1.Log/Append`. `None`: they have no records.
    pub(super) fn of_method(method: &str) -> Option<Self> {
        // `append`, `records` and `headers`.
        let path: &[u64] = match method {
            "/corduroy.v1.Log/Append" => &[3, 2],
            "/corduroy.v1.Log/AppendStream" => &[2, 3, 2],
            _ => return None,
        };
        Some(DecodedSize { path, is_stream: method.ends_with("Stream"), ..DecodedSize::default() })
    }

    pub(super) fn is_stream(&self) -> bool {
        self.is_stream
    }

    pub(super) fn begin_message(&mut self) {
        *self = DecodedSize { path: self.path, is_stream: self.is_stream, ..DecodedSize::default() };
    }

    /// Memory for the elements that have arrived, without their content.
    pub(super) fn bytes(&self) -> usize {
        self.elements * ELEMENT_BYTES
    }

    pub(super) fn receive(&mut self, mut data: &[u8]) {
        while !self.is_lost && !data.is_empty() {
            let skipped = self.skip.min(data.len());
            self.position += skipped.max(1);
            match skipped {
                0 => self.add_to_number(data[0]),
                _ => self.skip -= skipped,
            }
            data = &data[skipped.max(1)..];

            while let Some(end) = self.ends.pop_if(|end| *end <= self.position) {
                self.is_lost |= end < self.position || self.skip > 0 || self.bits > 0 || self.key.is_some();
            }
        }
        self.elements += data.len().div_ceil(2);
    }

    fn add_to_number(&mut self, byte: u8) {
        self.number |= u64::from(byte & 0x7f).checked_shl(self.bits).unwrap_or(0);
        self.bits = self.bits.saturating_add(7);
        if byte >= 0x80 {
            return;
        }

        let number = std::mem::take(&mut self.number);
        self.bits = 0;
        match self.key.take() {
            None => self.begin_field(number),
            Some(key) if key & 7 == VARINT => {}
            Some(key) => self.begin_value(key >> 3, usize::try_from(number).unwrap_or(usize::MAX)),
        }
    }

    fn begin_field(&mut self, key: u64) {
        match key & 7 {
            VARINT | LENGTH_DELIMITED => self.key = Some(key),
            FIXED_64 => self.skip = 8,
            FIXED_32 => self.skip = 4,
            _ => self.is_lost = true,
        }
    }

    fn begin_value(&mut self, field: u64, length: usize) {
        if self.path.get(self.ends.len()) == Some(&field) {
            self.elements += 1;
            self.ends.push(self.position.saturating_add(length));
        } else {
            self.skip = length;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_proto::{Header, v1};
    use prost::Message as _;

    fn elements(method: &str, message: &[u8], part_bytes: usize) -> usize {
        let mut size = DecodedSize::of_method(&format!("/corduroy.v1.Log/{method}")).expect("it appends");
        message.chunks(part_bytes).for_each(|part| size.receive(part));
        size.elements
    }

    #[test]
    fn records_and_headers_are_counted_in_parts_of_any_size() {
        // The value looks like empty records.
        let value = [0x1a_u8, 0].repeat(300);
        let record =
            NewRecord { headers: vec![Header::default(); 3], event_time_ms: Some(-1), ..NewRecord::new(value) };
        let records = vec![record.clone(), NewRecord::new(""), record];
        let append = v1::AppendRequest { topic: "t".into(), partition: Some(300), records, ..Default::default() };
        let in_stream = v1::AppendStreamRequest { correlation_id: 7, append: Some(append.clone()) };

        for part_bytes in [1, 7, 10_000] {
            assert_eq!(elements("Append", &append.encode_to_vec(), part_bytes), 9);
            assert_eq!(elements("AppendStream", &in_stream.encode_to_vec(), part_bytes), 10);
        }
    }

    #[test]
    fn group_cannot_hide_the_records_behind_it() {
        // Group 15 has a field 3. As a record, its content would announce a value of 127 bytes.
        let message = [&[0x7b_u8, 0x1a, 2, 0x1a, 127, 0x7c][..], &[0x1a, 0].repeat(60)].concat();
        assert!(elements("Append", &message, 10_000) >= 60);
    }
}
