//! One style for the commands of the shop: names in camel case, and amounts such as `150.00`.
//!
//! The HTTP routes have the fields of their reference systems, which differ in both. `--format json` prints those unchanged.
use crate::money::{self, Rate};
use corduroy::cli::Failure;
use serde::Deserialize as _;
use serde_json::Value;

/// Fields that have cents if they are numbers.
const AMOUNTS: [&str; 5] = ["balance", "credit", "price", "total", "totalCost"];

/// Parses an argument such as `150` or `84.03`. Returns cents.
pub(crate) fn cents(text: &str) -> Result<i64, Failure> {
    money::parse("", text).map_err(|problem| Failure::usage(problem.detail()))
}

/// Converts the names and the amounts in a response.
pub(crate) fn restyle(response: Value) -> Value {
    match response {
        Value::Array(elements) => elements.into_iter().map(restyle).collect(),
        Value::Object(fields) => {
            let fields = fields.into_iter().map(|(name, value)| (camel_case(&name), value));
            fields.map(|(name, value)| (name.clone(), restyle_field(&name, value))).collect()
        }
        other => other,
    }
}

fn restyle_field(name: &str, value: Value) -> Value {
    match value.as_i64() {
        Some(cents) if AMOUNTS.contains(&name) => money::show(cents).into(),
        Some(_) if name == "vatRate" => Rate::deserialize(&value).map_or(value, |rate| rate.to_string().into()),
        _ => restyle(value),
    }
}

fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut joined = words.next().unwrap_or_default().to_owned();
    for word in words {
        let mut letters = word.chars();
        joined.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        joined.extend(letters);
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn names_become_camel_case_and_cents_become_amounts() {
        let lines = json!([{ "price": "50.00", "quantity": 3 }, { "price": 5 }]);
        let response =
            json!({ "order_id": "a_b", "alreadyPaid": false, "total_cost": 15000, "vatRate": 1900, "lines": lines });

        let lines = json!([{ "price": "50.00", "quantity": 3 }, { "price": "0.05" }]);
        let expected =
            json!({ "orderId": "a_b", "alreadyPaid": false, "totalCost": "150.00", "vatRate": "19 %", "lines": lines });
        assert_eq!(restyle(response), expected);
    }
}
