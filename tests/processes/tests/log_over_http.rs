//! Appends, reads and cursors over HTTP. Each partition has one replica, so two of three nodes must forward.
use crate::harness::{Cluster, HttpClient};
use serde_json::{Value, json};

/// The sender; a request below `/_corduroy/topics`; its body; a JSON pointer into the response, and what it has there.
const SCRIPT: &str = r#"
boss | POST  | {"name":"t","partitions":2,"replication":1,"keyIndex":true} | | null
ada | POST /t/records | [{"key":"a","value":"1"},{"key":"d","nullValue":true},{"valueBase64":"/w=="}] | | [{"partition":0,"offset":0},{"partition":1,"offset":0},{"partition":0,"offset":1}]
eve | POST /t/records | {"value":"x"} | /type | not-allowed
ada | POST /t/records | [{"value":"x"},{"vaule":"x"}] | /errors/0/path | "[1]"
ada | POST /t/records | [{"value":"x"},{"value":"x","partition":2}] | /type | unknown-topic
ada | POST /t/records?partition=1 | {"key":"a","value":"x"} | /type | rule-violated
ada | POST /t/records?expected_offset=2 | {"value":"x"} | /type | malformed
ada | POST /t/records?expectedOffset=1 | {"value":"x"} | /actual | 2
ada | POST /t/records?expectedKeyOffset=-1 | {"key":"a","value":"x"} | /actual | 0
ada | POST /t/records?expectedKeyOffset=0 | {"key":"a","value":"2"} | /0/offset | 2
ada | POST /t/records?producer=p&sequence=0 | {"value":"3"} | /0/offset | 3
ada | POST /t/records?producer=p&sequence=0 | {"value":"3"} | /0/offset | 3
boss | POST /t/records?producer=p&sequence=0 | {"value":"4"} | /0/offset | 4
ada | POST /t/records?producer=p&sequence=5&partition=0 | {"value":"x"} | /expected | 1
ada | POST /t/records?producer=p&sequence=5&partition=0 | {"value":"x"} | /detail | "t/0 expects sequence 1 of this producer, not 5"
ada | POST /t/records?producer=p | {"value":"x"} | /type | rule-violated
boss | POST /_audit/records | {"value":"x"} | /type | rule-violated
ada | GET /t/partitions | | /0/end | 5
ada | GET /t/partitions/0/records | | /type | not-allowed
eve | GET /t/partitions/0/records | | /records/0/value | "1"
eve | GET /t/partitions/0/records?from=1&limit=2 | | /next | 3
eve | GET /t/partitions/1/records | | /records/0/nullValue | true
eve | GET /t/partitions/0/records?from=6 | | /type | offset-out-of-range
eve | PUT /t/partitions/0/cursors/eve%2Fa | {"offset":2,"fence":3} | /name | "eve/a"
eve | PUT /t/partitions/0/cursors/eve%2Fa | {"offset":1} | /current | 3
eve | PUT /t/partitions/0/cursors/eve | {"offset":5} | /offset | 5
eve | PUT /t/partitions/0/cursors/ada | {"offset":1} | /type | not-allowed
eve | DELETE /t/partitions/0/cursors/ada | | /type | not-allowed
eve | GET /t/partitions/0/cursors?limit=1 | | /next | "eve/a"
eve | DELETE /t/partitions/0/cursors/eve | | | null
eve | GET /t/partitions/0/cursors/eve | | /type | unknown-cursor
ada | DELETE /t | | /type | not-allowed
boss | DELETE /t | | | null
"#;

#[tokio::test(flavor = "multi_thread")]
async fn any_node_serves_the_log_over_http() {
    let mut cluster = Cluster::configured();
    cluster.secure();
    cluster.start_all();
    let mut tokens = std::collections::BTreeMap::new();
    for (name, rule) in [("boss", "admin"), ("ada", "write:t"), ("eve", "read:t")] {
        let credentials = cluster.admin().create_access(name, &[rule.into()], None).await.unwrap();
        tokens.insert(name, format!("Bearer {}", credentials.token.as_str()));
    }
    let http = HttpClient::of(&cluster);
    for (node, line) in SCRIPT.trim().lines().enumerate() {
        let [sender, request, body, pointer, expected] = Vec::from_iter(line.split('|').map(str::trim))[..] else {
            panic!("{line}")
        };
        let (method, path) = request.split_once(' ').unwrap_or((request, ""));
        let body: Option<Value> = serde_json::from_str(body).ok();
        let expected =
            serde_json::from_str(expected).unwrap_or_else(|_| json!(format!("/_corduroy/problems/{expected}")));
        let ask = async || {
            let headers = [("authorization", &*tokens[sender])];
            let response =
                http.ask(node, method, &format!("/_corduroy/topics{path}"), &headers, body.as_ref()).await.unwrap();
            if response.status == 503 { Err(response.body.to_string()) } else { Ok(response.body) }
        };
        let response = cluster.wait_until(line, ask).await;
        assert_eq!(response.pointer(pointer), Some(&expected), "{line}: {response}");
    }
}
