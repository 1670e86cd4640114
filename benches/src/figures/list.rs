//! The list of benchmarks in the documentation, and how their results are formatted.
use super::Figure;
use serde_json::Value;

/// All benchmarks, in the order of the tables. Names must be unique, because they are file names.
pub const FIGURES: &[Figure] = &[
    Figure {
        name: "append",
        description: "durable appends, 512 records of 128 B per request",
        arguments: "append --seconds 8",
        on_front_page: true,
        summarize: append,
    },
    Figure {
        name: "append-secure",
        description: "the same with a cluster key: TLS and tokens",
        arguments: "append --seconds 8 --secure",
        on_front_page: false,
        summarize: append,
    },
    Figure {
        name: "append-kafka",
        description: "the same without a key, through the Kafka port",
        arguments: "append --seconds 8 --kafka",
        on_front_page: false,
        summarize: append,
    },
    Figure {
        name: "append-small",
        description: "48 producers, each with one record in flight",
        arguments: "append --partitions 48 --batch 1 --in-flight 1 --seconds 8",
        on_front_page: false,
        summarize: append,
    },
    Figure {
        name: "append-small-kafka",
        description: "the same through the Kafka port",
        arguments: "append --partitions 48 --batch 1 --in-flight 1 --seconds 8 --kafka",
        on_front_page: false,
        summarize: append,
    },
    Figure {
        name: "append-small-one",
        description: "the same over gRPC, all in one partition",
        arguments: "append --partitions 1 --producers 48 --batch 1 --in-flight 1 --seconds 8",
        on_front_page: false,
        summarize: append,
    },
    Figure {
        name: "append-kib",
        description: "durable appends, 64 records of 1 KiB per request",
        arguments: "append --record-bytes 1024 --batch 64 --seconds 8",
        on_front_page: false,
        summarize: append,
    },
    Figure {
        name: "append-single",
        description: "durable appends, one record of 128 B per request, 512 requests in flight",
        arguments: "append --batch 1 --in-flight 512 --seconds 8",
        on_front_page: false,
        summarize: append,
    },
    Figure {
        name: "append-one",
        description: "the same with one partition",
        arguments: "append --batch 1 --in-flight 512 --partitions 1 --seconds 8",
        on_front_page: false,
        summarize: append,
    },
    Figure {
        name: "append-beside-idle",
        description: "the same beside 1023 idle partitions",
        arguments: "append --batch 1 --in-flight 512 --partitions 1 --idle-partitions 1023 --seconds 8",
        on_front_page: false,
        summarize: append,
    },
    Figure {
        name: "commands",
        description: "commands of the smallest service",
        arguments: "commands",
        on_front_page: true,
        summarize: commands,
    },
    Figure {
        name: "checkout",
        description: "checkouts over HTTP, through three services",
        arguments: "checkout --rates 100 --seconds 8 --no-kill",
        on_front_page: true,
        summarize: checkout,
    },
    Figure {
        name: "checkout-four",
        description: "the same with four partitions per service",
        arguments: "checkout --rates 100 --seconds 8 --no-kill --partitions 4",
        on_front_page: false,
        summarize: checkout,
    },
    Figure {
        name: "latency",
        description: "append latency, one append in flight",
        arguments: "latency --seconds 8",
        on_front_page: true,
        summarize: latency,
    },
    Figure {
        name: "latency-secure",
        description: "the same with a cluster key",
        arguments: "latency --seconds 8 --secure",
        on_front_page: false,
        summarize: latency,
    },
    Figure {
        name: "latency-rate",
        description: "append latency at 500 appends/s",
        arguments: "latency --rate 500 --seconds 8",
        on_front_page: false,
        summarize: latency,
    },
    Figure {
        name: "read",
        description: "one subscriber reads records of 128 B from memory, and from the page cache",
        arguments: "read",
        on_front_page: false,
        summarize: read,
    },
    Figure {
        name: "seen",
        description: "latency to a subscriber at another node, at 500 appends/s",
        arguments: "read --subscribers 1 --records 100000 --seconds 8",
        on_front_page: false,
        summarize: seen,
    },
    Figure {
        name: "cursors",
        description: "CPU time of all nodes per cursor commit",
        arguments: "cursors",
        on_front_page: false,
        summarize: cursors,
    },
    Figure {
        name: "shares",
        description: "the worst flood from another client",
        arguments: "shares",
        on_front_page: false,
        summarize: shares,
    },
    Figure {
        name: "failover",
        description: "a leader is killed",
        arguments: "failover --rounds 9",
        on_front_page: true,
        summarize: failover,
    },
    Figure {
        name: "failover-stopped",
        description: "a node is shut down, as in a rolling restart",
        arguments: "failover --how stopped --rounds 9",
        on_front_page: false,
        summarize: failover,
    },
    Figure {
        name: "restart",
        description: "restart with 10 GiB of records",
        arguments: "restart --bytes 10GiB --nodes 1",
        on_front_page: false,
        summarize: restart,
    },
    Figure {
        name: "restart-orders",
        description: "the same with 500 000 delivered orders",
        arguments: "restart --orders 500000",
        on_front_page: false,
        summarize: restart,
    },
    Figure {
        name: "members",
        description: "changes of members under load",
        arguments: "members",
        on_front_page: false,
        summarize: members,
    },
    Figure {
        name: "growth",
        description: "three nodes together, with 1, 16, 128 and 1024 partitions",
        arguments: "growth",
        on_front_page: false,
        summarize: growth,
    },
    Figure {
        name: "scale",
        description: "throughput of 3, 6 and 9 nodes, relative to 3",
        arguments: "scale",
        on_front_page: false,
        summarize: scale,
    },
    Figure {
        name: "partition",
        description: "throughput under faults, see the chart",
        arguments: "partition",
        on_front_page: false,
        summarize: partition,
    },
];

fn number(value: &Value) -> Option<f64> {
    value.as_f64()
}

/// Formats a number with three significant digits, thousands as k and millions as M.
fn short(number: f64) -> String {
    match number {
        n if n >= 1e6 => format!("{:.2} M", n / 1e6),
        n if n >= 1e4 => format!("{:.0} k", n / 1e3),
        n if n >= 1e3 => format!("{:.1} k", n / 1e3),
        n if n >= 100.0 => format!("{n:.0}"),
        n if n >= 10.0 => format!("{n:.1}"),
        n => format!("{n:.2}"),
    }
}

/// Formats percentiles, such as `p50 0.17, p99 0.34 ms`.
fn times(times: &Value, names: &[&str]) -> Option<String> {
    let one = |name: &&str| Some(format!("{} {}", name.replace("p999", "p99.9"), short(number(&times[*name])?)));
    Some(format!("{} ms", names.iter().map(one).collect::<Option<Vec<_>>>()?.join(", ")))
}

fn append(result: &Value) -> Option<String> {
    let records = number(&result["recordsPerSecond"])?;
    let bytes = number(&result["megabytesPerSecond"])?;
    let micros = number(&result["cpuMicrosPerRecord"])?;
    let ack = times(&result["ackMs"], &["p50", "p99"])?;
    Some(format!("{} records/s, {bytes:.0} MB/s; {} us CPU per record; {ack}", short(records), short(micros)))
}

fn closed_loop(result: &Value) -> Option<String> {
    Some(format!("{}/s, {}", short(number(&result["perSecond"])?), times(&result["latencies"], &["p50", "p99"])?))
}

fn commands(result: &Value) -> Option<String> {
    let http = closed_loop(&result["http"])?;
    let in_process = closed_loop(&result["inProcess"])?;
    Some(format!("over HTTP: {http}; in process: {in_process}"))
}

fn checkout(result: &Value) -> Option<String> {
    let (closed, open) = (&result["closed"], &result["open"][0]);
    let callers = number(&closed["callers"])?;
    let saturated = closed_loop(closed)?;
    let millis = number(&closed["cpuMillis"]["nodes"])?;
    let rate = number(&open["perSecond"])?;
    let paced = times(&open["latencies"], &["p50", "p99"])?;
    Some(format!("{callers} callers: {saturated}, {millis:.2} ms CPU each; at {rate:.0}/s: {paced}"))
}

fn latency(result: &Value) -> Option<String> {
    let way = |name: &str| times(&result[name], &["p50", "p99", "p999"]);
    Some(format!("in process: {}; over gRPC: {}", way("inProcessMs")?, way("grpcOtherProcessMs")?))
}

fn read(result: &Value) -> Option<String> {
    let rows = result["rows"].as_array()?;
    let rate = |road: &str, part: &str| {
        let row = rows.iter().find(|row| row["subscribers"] == 1 && row["road"] == road && row["part"] == part)?;
        number(&row["recordsPerSecondEach"]).map(short)
    };
    let rates = |road: &str| Some(format!("{} and {} records/s", rate(road, "memory")?, rate(road, "pageCache")?));
    Some(format!("in process: {}; over gRPC: {}", rates("inProcess")?, rates("grpc")?))
}

fn seen(result: &Value) -> Option<String> {
    times(&result["seenMs"], &["p50", "p99", "p999"])
}

fn cursors(result: &Value) -> Option<String> {
    let rows = result["rows"].as_array()?;
    let row = |row: &Value| {
        let micros = short(number(&row["nodeMicrosPerCommit"])?);
        Some(format!("{micros} us with {} cursors", number(&row["cursors"])?))
    };
    Some([rows.first()?, rows.last()?].map(row).into_iter().collect::<Option<Vec<_>>>()?.join("; "))
}

fn shares(result: &Value) -> Option<String> {
    let rows = result["rows"].as_array()?;
    let column = |pointer: &str| rows.iter().map(|row| number(row.pointer(pointer)?)).collect::<Option<Vec<f64>>>();
    let sequential = column("/sequential/kept")?.into_iter().reduce(f64::min)? * 100.0;
    let concurrent = column("/concurrent/kept")?.into_iter().reduce(f64::min)? * 100.0;
    let growth = column("/growthMb")?.into_iter().reduce(f64::max)?;

    let kept = format!("{sequential:.0} % of its throughput with one append in flight, and {concurrent:.0} % with 32");
    Some(format!("a client keeps {kept}; a node grows by up to {growth:.0} MB"))
}

fn failover(result: &Value) -> Option<String> {
    let gap = times(&result["gapMs"], &["p50", "p99", "max"])?;
    let elected = times(&result["electedMs"], &["p50", "max"])?;
    let acknowledged = number(&result["acknowledged"])?;
    let lost = number(&result["lost"])?;
    Some(format!("appends pause for {gap}; new leader after {elected}; {lost} of {} lost", short(acknowledged)))
}

fn restart(result: &Value) -> Option<String> {
    let rows = result["rows"].as_array()?;
    let of = |how: &str, name: &str| {
        let mut values: Vec<f64> =
            rows.iter().filter(|row| row["how"] == how).map(|row| number(&row[name])).collect::<Option<_>>()?;
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied()
    };
    let seconds = |how| Some(format!("{:.2} s", of(how, "readyMs")? / 1e3));
    let resident = short(of("killed", "residentMb")?);
    Some(format!("ready in {}, or {} after kill -9; {resident} MB resident", seconds("stopped")?, seconds("killed")?))
}

fn members(result: &Value) -> Option<String> {
    let seconds = |name| Some(format!("{:.1} s", number(&result[name])?));
    let resized = format!("two nodes join in {}, and leave in {}", seconds("grownSeconds")?, seconds("shrunkSeconds")?);
    Some(format!("{resized}; a node with 1 GiB is replaced in {}", seconds("replacedSeconds")?))
}

fn growth(result: &Value) -> Option<String> {
    let rows = result["rows"].as_array()?;
    let column = |name: &str| {
        let cells = rows.iter().map(|row| Some(short(number(&row[name])?)));
        Some(cells.collect::<Option<Vec<_>>>()?.join(", "))
    };
    let resident = column("residentMb")?;
    let percent = column("percentOfACore")?;
    let failed = result["failed"].as_array()?.iter().filter_map(|failed| failed["partitions"].as_u64());
    let failed: String = failed.map(|count| format!("; {count} partitions failed")).collect();
    let records = column("recordsPerSecond")?;
    Some(format!("idle: {resident} MB and {percent} % of a core; busy: {records} records/s{failed}"))
}

fn scale(result: &Value) -> Option<String> {
    let workload = |series: &Value| {
        let ratios = series["rows"].as_array()?.iter().map(|row| number(&row["ratio"]).map(short));
        Some(format!("{} {}", series["workload"].as_str()?, ratios.collect::<Option<Vec<_>>>()?.join(", ")))
    };
    let workloads = result["workloads"].as_array()?.iter().map(workload).collect::<Option<Vec<_>>>()?;

    let method = match number(&result["coresPerNode"]) {
        Some(cores) => format!("each node has {:.1} % of a core", cores * 100.0),
        None => "no cap: by the CPU time of the busiest node".to_owned(),
    };
    Some(format!("{} ({method})", workloads.join("; ")))
}

fn partition(result: &Value) -> Option<String> {
    let scenarios = result["scenarios"].as_array()?;
    let sum = |of: fn(&Value) -> &Value| scenarios.iter().map(|one| number(of(one))).sum::<Option<f64>>();
    let acknowledged = sum(|one| &one["records"]["acknowledged"])?;
    let lost = sum(|one| &one["checked"]["lost"])?;
    Some(format!("{} scenarios; {lost} of {} acknowledged records lost", scenarios.len(), short(acknowledged)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique() {
        let names: BTreeSet<_> = FIGURES.iter().map(|figure| figure.name).collect();
        assert_eq!(names.len(), FIGURES.len());
    }

    #[test]
    fn numbers_have_three_significant_digits() {
        assert_eq!(
            [2_694_123.0, 328_456.0, 4_321.0, 345.0, 12.34, 0.3456].map(short),
            ["2.69 M", "328 k", "4.3 k", "345", "12.3", "0.35"]
        );
    }

    #[test]
    fn ratios_of_clusters_are_shown_with_their_method() {
        let workloads = json!([{ "workload": "appends", "rows": [{ "ratio": 1.0 }, { "ratio": 2.5 }] }]);
        let capped = scale(&json!({ "coresPerNode": 0.15, "workloads": workloads }));
        let uncapped = scale(&json!({ "coresPerNode": null, "workloads": workloads }));

        assert_eq!(capped.as_deref(), Some("appends 1.00, 2.50 (each node has 15.0 % of a core)"));
        assert_eq!(uncapped.as_deref(), Some("appends 1.00, 2.50 (no cap: by the CPU time of the busiest node)"));
    }

    #[test]
    fn results_are_formatted_with_their_percentiles_and_medians() {
        let times = json!({ "p50": 0.171, "p90": 0.2, "p99": 0.344, "p999": 0.5, "max": 9.0 });
        let result = json!({ "inProcessMs": times, "grpcOtherProcessMs": times });
        assert_eq!(
            latency(&result).as_deref(),
            Some("in process: p50 0.17, p99 0.34, p99.9 0.50 ms; over gRPC: p50 0.17, p99 0.34, p99.9 0.50 ms")
        );
        assert_eq!(latency(&json!({})), None);
        let rows = json!({ "rows": [
            { "how": "stopped", "readyMs": 510.0, "residentMb": 40.0 }, { "how": "killed", "readyMs": 3000.0, "residentMb": 61.0 },
            { "how": "killed", "readyMs": 1000.0, "residentMb": 60.0 }, { "how": "killed", "readyMs": 2000.0, "residentMb": 62.0 },
        ]});
        let medians = "ready in 0.51 s, or 2.00 s after kill -9; 61.0 MB resident";
        assert_eq!(restart(&rows).as_deref(), Some(medians));
    }
}
