//! `corduroy read --group`: joins a consumer group, prints the records of the assigned partitions, and commits their offsets.
use super::{Reader, Sink, StartPosition};
use crate::{commands::up::Signals, exit::Failure};
use corduroy_client::StartAt;
use corduroy_runtime::program;
use std::time::Duration;
use tokio::time::timeout;

/// The most records between two flushes.
const MAX_RECORDS: u64 = 500;
/// How often an idle member checks whether its partitions have changed.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

impl Reader {
    pub(super) async fn read_as_member(&self, group: &str, sink: &mut Sink) -> Result<(), Failure> {
        let start = match self.from {
            _ if self.is_single => {
                return Err(Failure::usage("with --group, name a whole topic: the group chooses the partitions"));
            }
            StartPosition::Start => StartAt::Start,
            StartPosition::End => StartAt::End,
            _ => {
                return Err(Failure::usage(
                    "with --group, --from is start or end: `corduroy groups reset` sets other offsets",
                ));
            }
        };

        let mut member = self.client.group(group).topic(&self.topic).start_at(start).join().await?;
        let mut signals = Signals::listen()?;
        let mut reported = None;
        while !sink.is_full() {
            let partitions = Vec::from_iter(member.partitions().into_iter().map(|own| own.partition));
            if reported.as_ref() != Some(&partitions) {
                eprintln!(
                    "{}: reading partitions {:?} of {}",
                    program::name(),
                    reported.insert(partitions),
                    self.topic
                );
            }

            let max = sink.left.unwrap_or(MAX_RECORDS).min(MAX_RECORDS) as usize;
            let next = tokio::select! {
                next = timeout(REPORT_INTERVAL, member.next_up_to(max)) => next,
                () = signals.next() => break,
            };
            match next {
                Ok(Some(Ok(batch))) => {
                    if batch.missed > 0 {
                        let first = batch.records[0].offset;
                        self.report_trimmed(batch.partition, first - batch.missed, first);
                    }
                    if let Err(failure) = sink.take(batch.partition, &batch.records).and_then(|_| sink.out.flush()) {
                        member.leave().await;
                        return Err(failure);
                    }
                }
                Ok(Some(Err(error))) if member.has_ended() => return Err(error.into()),
                Ok(Some(Err(error))) => eprintln!("{}: {error}; trying again", program::name()),
                Ok(None) => break,
                Err(_) => {}
            }
        }

        tokio::select! {
            closed = member.close() => Ok(closed?),
            () = signals.next() => Err(Failure::new(crate::exit::INTERRUPTED, "interrupted: the last records may be read again")),
        }
    }
}
