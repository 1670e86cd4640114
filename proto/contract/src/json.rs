//! A JSON serializer for stored values. State hashes are computed from its output, so equal values must have equal bytes on all nodes
//! and in all releases. It writes what `serde_json` writes, with three differences. Maps and hash sets are sorted. Floats have a fixed
//! text. Values that JSON would change, such as NaN or `Some(None)`, are errors.
//!
//! Libraries for canonical JSON are not enough: they sort objects, but see a `HashSet` only as an array, whose order they must keep.
use crate::payload;
use serde::{
    Serialize, Serializer,
    ser::{self, Error as _},
};
use serde_json::{Error, Result};
use std::{any::type_name, collections::HashSet};

pub(crate) fn to_vec(value: &impl Serialize) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    value.serialize(Writer(&mut out))?;
    Ok(out)
}

/// The name of a type, without its module and its parameters. Rust does not promise the text of a name, so compare it only
/// with that of another type.
fn short_name<T>() -> &'static str {
    let path = type_name::<T>().split('<').next().unwrap_or_default();
    path.rsplit("::").next().unwrap_or_default()
}

struct Writer<'a>(&'a mut Vec<u8>);

/// An array or an object. Until its end, a comma follows each element.
struct List<'a> {
    out: &'a mut Vec<u8>,
    close: &'static str,
    /// Where the elements begin, if they have to be sorted.
    starts: Option<Vec<usize>>,
}

impl<'a> Writer<'a> {
    fn plain(self, value: impl Serialize) -> Result<()> {
        serde_json::to_writer(self.0, &value)
    }

    /// Writes a float as RFC 8785 specifies, with `.0` after a whole number, and with the sign of zero. So it is read back as the same
    /// float. `serde_json` has no fixed text for floats: a patch release has changed `1e16` to `1e+16`.
    fn float(self, number: impl ryu_js::Float + Into<f64>) -> Result<()> {
        let wide: f64 = number.into();
        if !wide.is_finite() {
            return Err(Error::custom(format_args!("JSON has no number {wide}")));
        }

        let mut buffer = ryu_js::Buffer::new();
        let text = if wide == 0.0 && wide.is_sign_negative() { "-0" } else { buffer.format_finite(number) };
        self.0.extend(text.bytes());
        if !text.contains(['.', 'e']) {
            self.0.extend(b".0");
        }
        Ok(())
    }

    fn list(self, open: u8, close: &'static str) -> List<'a> {
        self.0.push(open);
        List { out: self.0, close, starts: None }
    }

    /// Begins an object whose only member has the name of a variant.
    fn variant(self, name: &str) -> Result<Self> {
        let mut object = self.list(b'{', "");
        object.key(name)?;
        Ok(Writer(object.out))
    }
}

impl List<'_> {
    fn sorted(self) -> Self {
        List { starts: Some(vec![self.out.len()]), ..self }
    }

    fn key(&mut self, key: impl Serialize) -> Result<()> {
        let start = self.out.len();
        key.serialize(Writer(self.out))?;
        match self.out[start] {
            b'"' => {}
            b'[' | b'{' | b'n' => return Err(Error::custom("the keys of a map must be texts or numbers")),
            _ => {
                self.out.insert(start, b'"');
                self.out.push(b'"');
            }
        }
        self.out.push(b':');
        Ok(())
    }

    fn value(&mut self, value: impl Serialize) -> Result<()> {
        value.serialize(Writer(self.out))?;
        self.out.push(b',');
        if let Some(starts) = &mut self.starts {
            starts.push(self.out.len());
        }
        Ok(())
    }

    fn field(&mut self, name: &str, value: impl Serialize) -> Result<()> {
        self.key(name)?;
        self.value(value).map_err(|error| Error::custom(format_args!("{name}: {error}")))
    }

    fn finish(self) -> Result<()> {
        if let Some(starts) = self.starts {
            let mut elements: Vec<&[u8]> = starts.windows(2).map(|pair| &self.out[pair[0]..pair[1]]).collect();
            elements.sort_unstable();
            let sorted = elements.concat();
            self.out[starts[0]..].copy_from_slice(&sorted);
        }

        self.out.pop_if(|last| *last == b',');
        self.out.extend(self.close.bytes());
        Ok(())
    }
}

macro_rules! plain {
    ($($method:ident($type:ty)),*) => {$(
        fn $method(self, value: $type) -> Result<()> {
            self.plain(value)
        }
    )*};
}

impl<'a> Serializer for Writer<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = List<'a>;
    type SerializeTuple = List<'a>;
    type SerializeTupleStruct = List<'a>;
    type SerializeTupleVariant = List<'a>;
    type SerializeMap = List<'a>;
    type SerializeStruct = List<'a>;
    type SerializeStructVariant = List<'a>;

    plain!(serialize_bool(bool), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]));
    plain!(serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128));
    plain!(serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128));

    fn serialize_f32(self, number: f32) -> Result<()> {
        self.float(number)
    }

    fn serialize_f64(self, number: f64) -> Result<()> {
        self.float(number)
    }

    fn serialize_none(self) -> Result<()> {
        self.plain(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<()> {
        value.serialize(Writer(self.0))?;
        if self.0.ends_with(b"null") { Err(Error::custom("`Some` of a null would be read as `None`")) } else { Ok(()) }
    }

    fn serialize_unit(self) -> Result<()> {
        self.plain(())
    }

    fn serialize_unit_struct(self, _: &str) -> Result<()> {
        self.plain(())
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<()> {
        self.plain(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &str, value: &T) -> Result<()> {
        // Only serde_json can write JSON that is encoded already.
        if name == payload::TYPE_NAME { self.plain(value) } else { value.serialize(self) }
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(self, _: &str, _: u32, variant: &str, value: &T) -> Result<()> {
        let mut object = self.list(b'{', "}");
        object.field(variant, value)?;
        object.finish()
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<List<'a>> {
        Ok(self.list(b'[', "]"))
    }

    /// serde has no sets. But collections pass themselves here, so the name of the type tells a set from a list.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<()> {
        let list = self.list(b'[', "]");
        let mut list = if short_name::<I>() == short_name::<HashSet<()>>() { list.sorted() } else { list };
        elements.into_iter().try_for_each(|element| list.value(element))?;
        list.finish()
    }

    fn serialize_tuple(self, _: usize) -> Result<List<'a>> {
        Ok(self.list(b'[', "]"))
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<List<'a>> {
        Ok(self.list(b'[', "]"))
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, variant: &str, _: usize) -> Result<List<'a>> {
        Ok(self.variant(variant)?.list(b'[', "]}"))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<List<'a>> {
        Ok(self.list(b'{', "}").sorted())
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<List<'a>> {
        Ok(self.list(b'{', "}"))
    }

    fn serialize_struct_variant(self, _: &str, _: u32, variant: &str, _: usize) -> Result<List<'a>> {
        Ok(self.variant(variant)?.list(b'{', "}}"))
    }
}

/// Implements a trait of serde with methods of [`List`].
macro_rules! list {
    ($trait:ident: $($method:ident($($name:ident)?) => $own:ident),*) => {
        impl ser::$trait for List<'_> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Result<()> {
                self.$own($($name,)? value)
            })*

            fn end(self) -> Result<()> {
                self.finish()
            }
        }
    };
}

list!(SerializeSeq: serialize_element() => value);
list!(SerializeTuple: serialize_element() => value);
list!(SerializeTupleStruct: serialize_field() => value);
list!(SerializeTupleVariant: serialize_field() => value);
list!(SerializeMap: serialize_key() => key, serialize_value() => value);
list!(SerializeStruct: serialize_field(name) => field);
list!(SerializeStructVariant: serialize_field(name) => field);

/// Merges two JSON objects. If both have a field, the value in `upper` is used.
pub(crate) fn merge(lower: &[u8], upper: &[u8]) -> Option<Vec<u8>> {
    let fields = |bytes| serde_json::from_slice::<serde_json::Map<_, _>>(bytes).ok();
    let mut all = fields(lower)?;
    all.extend(fields(upper)?);
    serde_json::to_vec(&all).ok()
}
