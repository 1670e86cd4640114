//! `corduroy audit`: sign-ins, changes by administrators, and refused requests.
use crate::{
    cli::block_on,
    connect::GrpcArgs,
    exit::Failure,
    output::{Format, Output, table},
};
use corduroy_client::{Client, Error, Offsets, ReadOptions, Record};
use corduroy_runtime::audit::{AuditRecord, TOPIC, verify};
use serde::Serialize;
use serde_json::json;

/// Show sign-ins, changes by administrators, and refused requests.
///
/// The nodes write them to the topic `_audit`. Each record has the hash of the one before it, so records that were changed or removed later can
/// be found. Records are kept for a year; `corduroy topics alter _audit --retain` changes that.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy audit
  corduroy audit --verify    exit code 1 if a record was changed or removed
  corduroy audit --format json | jq 'select(.outcome == \"refused\")'

JSON, one object per record: {\"offset\",\"time\",\"principal\",\"address\",\"action\",\"outcome\",\"reason\",\"count\",\"previous\"}. outcome is succeeded, failed, refused or unknown. \
Refusals within a \
minute are one record with their count, and so are repeated sign-ins. principal is empty if nobody was signed in.")]
pub(super) struct Args {
    /// Check the hashes of all records instead of printing them.
    #[arg(long)]
    verify: bool,
    #[command(flatten)]
    grpc: GrpcArgs,
}

#[derive(Serialize)]
struct Row {
    offset: u64,
    #[serde(flatten)]
    record: AuditRecord,
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let format = format.unwrap_or(Format::Text);
    block_on(async move {
        let AuditLog { start, records } = match read(&args.grpc.client().await?).await {
            Err(Error::UnknownTopic(_)) => AuditLog::default(),
            log => log?,
        };

        let mut out = Output::new();
        if args.verify {
            check(&records)?;
            let deleted =
                if start > 0 { format!(". The retention has deleted {start} earlier ones") } else { String::new() };
            match format {
                Format::Json => out.json(&json!({ "records": records.len(), "start": start }))?,
                Format::Text => {
                    out.line(&format!("{} records, each follows the one before it{deleted}", records.len()))?
                }
            }
            return out.flush();
        }

        let rows = records.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        match format {
            Format::Json => rows.iter().try_for_each(|row| out.json(row))?,
            Format::Text if rows.is_empty() => out.line("no records yet")?,
            Format::Text => {
                let headings = ["offset", "time", "principal", "address", "action", "outcome", "count", "reason"];
                out.line(&table(&headings, rows.iter().map(Row::cells)))?;
            }
        }
        out.flush()
    })
}

/// All records of the audit topic that are kept.
#[derive(Default)]
struct AuditLog {
    /// Offset of the first record. The retention has deleted the earlier ones.
    start: u64,
    records: Vec<Record>,
}

async fn read(client: &Client) -> Result<AuditLog, Error> {
    let options = ReadOptions::default();
    let Offsets { start, end } = client.offsets(TOPIC, 0, &options).await?;

    let mut next = start;
    let mut records = Vec::new();
    while next < end {
        let page = client.read(TOPIC, 0, next, &options).await?;
        next = page.records.last().map_or(end, |last| last.offset + 1);
        records.extend(page.records);
    }
    Ok(AuditLog { start, records })
}

fn check(records: &[Record]) -> Result<(), Failure> {
    verify(records.iter().map(|record| (record.offset, &record.value[..]))).map_err(|offset| {
        Failure::refused(format!(
            "the record at offset {offset} does not follow the one before it: one of them was changed, or records were \
             removed or moved"
        ))
    })
}

fn parse(stored: &Record) -> Result<Row, Failure> {
    let offset = stored.offset;
    let record = serde_json::from_slice(&stored.value);
    let record =
        record.map_err(|error| Failure::refused(format!("the record at offset {offset} is invalid: {error}")))?;
    Ok(Row { offset, record })
}

impl Row {
    fn cells(&self) -> Vec<String> {
        let AuditRecord { time, principal, address, action, outcome, reason, count, .. } = &self.record;
        vec![
            self.offset.to_string(),
            time.clone(),
            if principal.is_empty() { "-".to_owned() } else { principal.clone() },
            address.map_or("-".to_owned(), |address| address.to_string()),
            action.clone(),
            format!("{outcome:?}").to_lowercase(),
            count.to_string(),
            reason.clone(),
        ]
    }
}
