//! A single run of a backup, which adds one restore point.
use super::{
    BackupError, BackupSummary,
    clean::{Cleaned, clean},
    copy::{BackupSource, Names, RETRY_PAUSE, TIMEOUT, read_cluster_ends, unexpected},
    full::write_full,
    objects::{Objects, Repository},
    series::{IfUnavailable, Series, SeriesOptions},
};
use crate::{
    id::{ClusterId, PartitionId},
    world::{self, Env, Instant},
};
use corduroy_proto::{Timestamp, v1 as pb};
use std::time::Duration;

/// Increments after which a run gives up if none of them is a restore point.
const MAX_INCREMENTS: u32 = 10;

/// What a run of [`back_up`] does besides the usual.
#[derive(Clone, Debug, Default)]
pub struct BackupOptions {
    /// Topics or partitions, such as `orders/2`, that are lost. The backup keeps its earlier copies of them.
    pub without: Vec<String>,
    /// How long restore points are kept from now on. `None`: as before, or [`DEFAULT_KEEP`](super::DEFAULT_KEEP) for a new backup.
    pub keep: Option<Duration>,
    /// Copy everything again, and depend on no object of earlier runs.
    pub is_full: bool,
}

/// Adds a restore point of a running cluster to a repository. It copies what is new since the last one, makes a full backup once a day,
/// and deletes the points that have expired. A run that fails leaves all earlier points as they are.
///
/// # Errors
/// See [`BackupError`]. [`BackupError::Refused`] if the repository has another key, or if a name in `without` is unknown.
pub async fn back_up(
    source: &dyn BackupSource,
    env: &Env,
    repository: &Repository,
    options: &BackupOptions,
) -> Result<BackupSummary, BackupError> {
    let ends = read_ends(source, &options.without).await?;
    let cluster = ends.cluster.as_ref().and_then(|cluster| cluster.id[..].try_into().ok()).ok_or_else(unexpected)?;
    let objects = Objects::new(repository, env, ClusterId(cluster));
    let series_options = SeriesOptions { every: Duration::ZERO, keep: options.keep, as_of: None };
    let mut series = Series::open(source, &objects, series_options, Timestamp(ends.began)).await?;

    let mut warnings = Vec::new();
    if series.has_full()
        && let Ok(Cleaned::Broken(error)) = clean(&objects).await
    {
        warnings.push(format!("{error}, so earlier restore points may be lost"));
    }

    let shares = !options.is_full && warnings.is_empty();
    // A new full backup would lack the earlier copies of the partitions that are left out.
    if !series.has_full() || !shares || series.is_full_due() && options.without.is_empty() {
        series.begin_full(&ends).await?;
        let plan = series.plan_full(read_ends(source, &options.without).await?, shares);
        series.end_full(Some(write_full(source, &objects, plan).await?));
    }

    let mut summary = add_point(source, &mut series, &options.without).await?;
    match clean(&objects).await {
        Ok(Cleaned::Intact { key_starts }) => summary.key_starts = key_starts,
        Ok(Cleaned::Broken(error)) => return Err(error),
        Err(error) => warnings.push(format!("expired objects were not deleted: {error}")),
    }
    Ok(BackupSummary { warnings, ..summary })
}

async fn add_point(
    source: &dyn BackupSource,
    series: &mut Series<'_>,
    without: &[String],
) -> Result<BackupSummary, BackupError> {
    for _ in 0..MAX_INCREMENTS {
        series.advance(&read_ends(source, without).await?, IfUnavailable::Fail(TIMEOUT)).await?;
        if let Some(summary) = series.summary().filter(|_| series.is_at_point()) {
            return Ok(summary);
        }
    }
    Err(BackupError::Refused(format!(
        "the backup did not catch up in {MAX_INCREMENTS} increments: records or topics are deleted faster than they are copied"
    )))
}

/// Reads the ends of all logs but those to leave out, and waits until they are available.
async fn read_ends(source: &dyn BackupSource, without: &[String]) -> Result<pb::ClusterEnds, BackupError> {
    let began = Instant::now();
    loop {
        let mut ends = read_cluster_ends(source).await?;
        let names = Names(&ends.topics);
        let is_named = |given: &String, partition: u64| {
            partition != PartitionId::CLUSTER.0
                && (names.topic(partition) == given || names.partition(partition) == *given)
        };
        if let Some(unknown) = without.iter().find(|given| !ends.logs.iter().any(|end| is_named(given, end.partition)))
        {
            return Err(BackupError::Refused(format!("there is no topic or partition {unknown:?} to leave out")));
        }

        let mut unavailable = None;
        for end in &mut ends.logs {
            if without.iter().any(|given| is_named(given, end.partition)) {
                *end =
                    pb::LogEnd { partition: end.partition, failure: "it is left out".into(), ..pb::LogEnd::default() };
            } else if !end.failure.is_empty() {
                unavailable = Some(BackupError::Unavailable {
                    partition: names.partition(end.partition),
                    reason: end.failure.clone(),
                });
            }
        }

        match unavailable {
            None => return Ok(ends),
            Some(error) if began.elapsed() > TIMEOUT => return Err(error),
            Some(_) => world::sleep(RETRY_PAUSE).await,
        }
    }
}
