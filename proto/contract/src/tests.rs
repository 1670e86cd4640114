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

/// State hashes depend on these bytes, so they never change. The texts of the floats are those of RFC 8785, appendix B.
#[test]
fn stored_json_matches_its_test_vectors() {
    #[track_caller]
    fn check(value: impl Storable, expected: &str) {
        assert_eq!(String::from_utf8_lossy(&value.to_stored_checked().expect("it can be stored")), expected);
    }

    for (bits, expected) in [
        (0x0000_0000_0000_0001, "5e-324"),
        (0xffef_ffff_ffff_ffff, "-1.7976931348623157e+308"),
        (0x44b5_2d02_c7e1_4af6, "1e+23"),
        (0x444b_1ae4_d6e2_ef50, "1e+21"),
        (0x3eb0_c6f7_a0b5_ed8c, "9.999999999999997e-7"),
        (0x3eb0_c6f7_a0b5_ed8d, "0.000001"),
        (0x4314_3ff3_c1cb_0959, "1424953923781206.2"),
    ] {
        check(f64::from_bits(bits), expected);
    }

    // Unlike in the RFC, a whole number stays a float, and zero keeps its sign.
    check([0.0, -0.0, 3.0, 1e16, 1e20], "[0.0,-0.0,3.0,10000000000000000.0,100000000000000000000.0]");
    check([0.1_f32, 1e16, f32::MAX, 1e-45], "[0.1,10000000000000000.0,3.4028235e+38,1e-45]");
    check(String::from("\0\x08\t\n\x0c\r\x1f\"\\/ä😀"), r#""\u0000\b\t\n\f\r\u001f\"\\/ä😀""#);
    check(HashMap::from([(9, HashSet::from([2, 10])), (10, HashSet::new())]), r#"{"10":[],"9":[10,2]}"#);
    check(
        (i128::MIN, Shape::Unit, Shape::Empty {}),
        r#"[-170141183460469231731687303715884105728,"Unit",{"Empty":{}}]"#,
    );
}
