use crate::Storable;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, HashSet};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Unit,
    Newtype(Option<String>),
    Tuple(f64, u128, Vec<u8>),
    Struct {
        z: BTreeMap<i8, (bool, char)>,
        a: Vec<Shape>,
    },
    Empty {},
    Price {
        amount: Option<f32>,
    },
    Hidden {
        #[serde(skip_serializing)]
        secret: u8,
    },
    Forgetful {
        #[serde(skip_deserializing)]
        count: u8,
    },
}

#[test]
fn json_is_that_of_serde_json() {
    let text = Shape::Newtype(Some("\"null,\n".into()));
    let a = vec![Shape::Unit, text, Shape::Newtype(None), Shape::Tuple(0.1 + 0.2, u128::MAX, vec![]), Shape::Empty {}];
    let value = Shape::Struct { z: [(-1, (true, ',')), (2, (false, 'ä'))].into(), a };
    let stored = value.to_stored_checked().expect("it can be stored");
    assert_eq!(String::from_utf8_lossy(&stored), serde_json::to_string(&value).expect("JSON"));
    assert_eq!(Shape::from_stored(&stored), Ok(value));
}

#[test]
fn bytes_do_not_depend_on_the_order_of_hash_tables() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Tables {
        sets: Vec<HashSet<u32>>,
        map: HashMap<u32, u32>,
        #[serde(flatten)]
        rest: HashMap<String, u32>,
    }
    let tables = || Tables {
        sets: vec![(50..99).collect(), (0..50).collect()],
        map: (0..50).map(|n| (n, n)).collect(),
        rest: (0..50).map(|n| (n.to_string(), n)).collect(),
    };
    let stored = tables().to_stored_checked().expect("it can be stored");
    assert_eq!(tables().to_stored().as_ref(), Ok(&stored));
    assert_eq!(Tables::from_stored(&stored).map(|read| read.sets), Ok(tables().sets), "a list keeps its order");
}

#[test]
fn value_that_would_be_lost_is_refused_with_the_reason() {
    let nested = (0..200).fold(Shape::Unit, |inner, _| Shape::Struct { z: BTreeMap::new(), a: vec![inner] });
    for (result, reason) in [
        (Shape::Price { amount: Some(f32::NAN) }.to_stored_checked(), "Shape: amount: JSON has no number NaN"),
        (HashMap::from([((1, 2), 3)]).to_stored_checked(), "keys of a map"),
        (Some(None::<u8>).to_stored_checked(), "read as `None`"),
        (Shape::Hidden { secret: 1 }.to_stored_checked(), "missing field `secret`"),
        (Shape::Forgetful { count: 1 }.to_stored_checked(), "another value"),
        (nested.to_stored_checked(), "recursion limit"),
    ] {
        assert!(result.as_ref().is_err_and(|error| error.to_string().contains(reason)), "{reason}: {result:?}");
    }
}

#[test]
fn error_of_decoding_names_the_field() {
    let error = Shape::from_stored(br#"{"Price":{"amount":"ten"}}"#).expect_err("no number");
    assert!(error.to_string().starts_with("Price.amount: invalid type"), "{error}");
    assert!(u8::from_stored(b"1 2").is_err());
}
