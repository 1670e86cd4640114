//! Lists the restore points in a repository, and chooses one.
//!
//! Each increment names the last point up to it, and the first point of that point's *range*: the points that follow each other without a
//! gap. So the list takes one read for each range, and a binary search finds a time within one.
//!
//! A point needs all increments since its full backup. The list leaves out the points that lack one, which takes one more read for each
//! cut. A restore still finds those points, so that it can name the missing object or go on without it.
use super::{
    BackupError,
    objects::{Objects, Repository, increment_name},
    series::HEARTBEAT,
    show_time,
};
use crate::{id::ClusterId, topic::PEOPLE_TOPIC, world::Env};
use corduroy_proto::{
    Timestamp,
    v1::{self as pb, BackupIncrement},
};
use std::{collections::BTreeMap, ops::RangeInclusive, path::PathBuf, time::Duration};

/// Names a restore point. A [`Repository`] or a path converts to its newest one.
#[derive(Clone, Debug)]
pub struct PointQuery {
    /// Where the point is.
    pub repository: Repository,
    /// The last point at or before this time is chosen. It must not be in a gap. `None`: the newest point.
    pub at: Option<Timestamp>,
    /// The cluster whose point is chosen. It is needed only if several clusters wrote to the repository at the same time.
    pub cluster: Option<ClusterId>,
}

impl From<Repository> for PointQuery {
    fn from(repository: Repository) -> Self {
        PointQuery { repository, at: None, cluster: None }
    }
}

impl<P: Into<PathBuf>> From<P> for PointQuery {
    fn from(dir: P) -> Self {
        Repository::from(dir).into()
    }
}

/// A state of a cluster that can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    /// The cluster that was copied.
    pub cluster: ClusterId,
    /// The point has everything that was acknowledged before this time.
    pub as_of: Timestamp,
    /// The time of the point. It has nothing that was sent after it.
    pub time: Timestamp,
    /// Approximate bytes that a restore downloads.
    pub bytes: u64,
}

/// The restore points of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterBackup {
    /// The cluster that was copied.
    pub cluster: ClusterId,
    /// When that cluster was restored from another one. `None`: it was not.
    pub restored_at: Option<Timestamp>,
    /// The times that can be restored, oldest first. Between two ranges is a gap.
    pub ranges: Vec<RangeInclusive<Timestamp>>,
    /// How long points are kept.
    pub keep: Duration,
    /// Approximate bytes that a restore of the newest point downloads.
    pub bytes: u64,
    /// The missing or unreadable objects, each as a sentence, if a restore of the newest point in the repository fails because of this
    /// backup. Most objects are not read for a list.
    pub problems: Vec<String>,
    /// The same, if only older points are lost.
    pub warnings: Vec<String>,
}

/// Lists the restore points of each cluster in a repository. The cluster with the newest point is last.
///
/// # Errors
/// The store cannot be read, it has no backup, or none that the key fits.
pub async fn list_points(repository: &Repository, env: &Env) -> Result<Vec<ClusterBackup>, BackupError> {
    let Catalogs { readable, mut unreadable } = Catalogs::open(repository, env, true).await?;
    if readable.is_empty() && !unreadable.is_empty() {
        return Err(unreadable.remove(0).1);
    }

    let unreadable = unreadable.into_iter().map(|(cluster, error)| ClusterBackup {
        cluster,
        restored_at: None,
        ranges: Vec::new(),
        keep: Duration::ZERO,
        bytes: 0,
        problems: vec![error.to_string()],
        warnings: Vec::new(),
    });
    let mut listings: Vec<ClusterBackup> = unreadable.collect();

    let newest = readable.last().map(|catalog| catalog.objects.cluster);
    for catalog in readable {
        let is_newest = Some(catalog.objects.cluster) == newest;
        listings.push(catalog.into_listing(is_newest).await?);
    }
    Ok(listings)
}

/// Finds the point that a restore would choose. `skips_damage`: as [`RestoreRequest::truncate_damaged`](super::RestoreRequest).
///
/// # Errors
/// There is no such point, or several clusters have one. The store cannot be read, or the key is wrong.
pub async fn find_point(query: &PointQuery, env: &Env, skips_damage: bool) -> Result<RestorePoint, BackupError> {
    Ok(ChosenPoint::find(query, env, skips_damage).await?.summary())
}

/// A restore point, and where the newest keys of people are.
pub(super) struct ChosenPoint {
    pub objects: Objects,
    pub increment: BackupIncrement,
    /// The number of the oldest point that is kept.
    pub oldest: u64,
    pub key_objects: Objects,
    pub key_increment: BackupIncrement,
    /// All clusters in the repository.
    pub clusters: Vec<ClusterId>,
    pub warnings: Vec<String>,
}

impl ChosenPoint {
    pub(super) async fn find(query: &PointQuery, env: &Env, skips_damage: bool) -> Result<Self, BackupError> {
        let Catalogs { readable, unreadable } = Catalogs::open(&query.repository, env, skips_damage).await?;
        let clusters = readable.iter().map(|catalog| catalog.objects.cluster);
        let clusters = clusters.chain(unreadable.iter().map(|(cluster, _)| *cluster)).collect();

        let mut warnings = Vec::new();
        for (cluster, error) in unreadable {
            let wanted = readable.iter().find(|catalog| Some(catalog.objects.cluster) == query.cluster);
            match query.cluster {
                // That cluster may have been restored from the wanted one.
                Some(_) if wanted.is_some_and(Catalog::has_keys) => {
                    return Err(BackupError::Refused(format!(
                        "{error}. People may have been forgotten in cluster {cluster}, and must not come back. If that cluster is \
                         not related to this one, move its folder away"
                    )));
                }
                Some(wanted) if wanted != cluster => {
                    warnings.push(format!("the backup of cluster {cluster} is ignored: {error}"));
                }
                None if !readable.is_empty() => {
                    return Err(BackupError::Refused(format!(
                        "{error}. To use the backup of another cluster, name it with --cluster"
                    )));
                }
                _ => return Err(error),
            }
        }

        let catalog = choose_cluster(&readable, query)?;
        let point = match query.at {
            Some(at) => catalog.point_at(at, skips_damage).await?,
            None => catalog.last_point().ok_or_else(|| catalog.no_point())?,
        };

        let successor = last_successor(catalog, &readable);
        warnings.extend(fork_warning(successor, &readable));
        warnings.extend(catalog.damaged.values().map(|problem| format!("{problem}, and was skipped")));
        Ok(ChosenPoint {
            objects: catalog.objects.clone(),
            increment: catalog.objects.increment(point.number).await?,
            oldest: catalog.ranges.first().map_or(0, |range| range.first_number),
            key_objects: successor.objects.clone(),
            key_increment: successor.newest.clone(),
            clusters,
            warnings,
        })
    }

    pub(super) fn summary(&self) -> RestorePoint {
        let point = self.increment.last_point.unwrap_or_default();
        let cluster = self.objects.cluster;
        RestorePoint {
            cluster,
            as_of: Timestamp(point.began),
            time: Timestamp(point.ended),
            bytes: size(&self.increment),
        }
    }
}

fn size(increment: &BackupIncrement) -> u64 {
    increment.fulls.last().map_or(0, |full| full.bytes + full.increment_bytes)
}

/// `all`: never empty, and the cluster with the newest point is last.
fn choose_cluster<'a>(all: &'a [Catalog], query: &PointQuery) -> Result<&'a Catalog, BackupError> {
    let newest = all.last().expect("a repository has a cluster");
    let location = newest.objects.location();
    if let Some(cluster) = query.cluster {
        let found = all.iter().find(|catalog| catalog.objects.cluster == cluster);
        return found.ok_or_else(|| BackupError::Refused(format!("{location} has no backup of cluster {cluster}")));
    }

    // Without a time, the newest cluster is chosen unless another one has written beside it.
    let Some(at) = query.at.or(newest.first_time()) else { return Ok(newest) };
    let has_begun = |catalog: &&Catalog| query.at.is_none() || catalog.first_time().is_some_and(|first| first <= at);
    let has_not_ended = |catalog: &&Catalog| catalog.last_time().is_some_and(|last| at <= last);

    match Vec::from_iter(all.iter().filter(has_begun).filter(has_not_ended))[..] {
        [] => Ok(all
            .iter()
            .rfind(has_begun)
            .or(all.iter().find(|catalog| catalog.first_time().is_some()))
            .unwrap_or(newest)),
        [only] => Ok(only),
        ref several => {
            let ids: Vec<String> = several.iter().map(|catalog| catalog.objects.cluster.to_string()).collect();
            Err(BackupError::Refused(format!(
                "several clusters have written to {location} at the same time: choose one of {} with --cluster",
                ids.join(", ")
            )))
        }
    }
}

/// The last of the clusters that were restored after this one had ended, or this one. Each has got the keys of the one before it, so the
/// last one knows of all people who were forgotten.
fn last_successor<'a>(catalog: &'a Catalog, all: &'a [Catalog]) -> &'a Catalog {
    let identity = |catalog: &Catalog| catalog.newest.cluster.clone().unwrap_or_default();
    let own = identity(catalog);
    let is_successor = |other: &&Catalog| {
        let found = identity(other);
        found.origin == own.origin
            && Some(Timestamp(found.restored_at)) > catalog.last_time()
            && other.last_point().is_some()
    };
    all.iter().rfind(is_successor).unwrap_or(catalog)
}

/// A warning if a related cluster has written after the keys of these two had parted. Each of them may have forgotten other people.
fn fork_warning(catalog: &Catalog, all: &[Catalog]) -> Option<String> {
    let identity = |catalog: &Catalog| catalog.newest.cluster.clone().unwrap_or_default();
    let own = identity(catalog);

    let is_fork = |other: &&Catalog| {
        let found = identity(other);
        found.origin == own.origin && found.id != own.id && other.last_time() > Some(Timestamp(own.restored_at))
    };
    let other = all.iter().find(is_fork).filter(|_| catalog.has_keys())?.objects.cluster;
    let cluster = catalog.objects.cluster;
    Some(format!(
        "the clusters {cluster} and {other} have run at the same time. Forget again the people who were forgotten only in {other}"
    ))
}

/// The catalogs of all clusters in a repository.
struct Catalogs {
    /// The cluster with the newest point is last.
    readable: Vec<Catalog>,
    unreadable: Vec<(ClusterId, BackupError)>,
}

impl Catalogs {
    async fn open(repository: &Repository, env: &Env, skips_damage: bool) -> Result<Self, BackupError> {
        let mut catalogs = Catalogs { readable: Vec::new(), unreadable: Vec::new() };
        for objects in Objects::of_all_clusters(repository, env).await? {
            let cluster = objects.cluster;
            match Catalog::open(objects, skips_damage).await {
                Ok(catalog) => catalogs.readable.push(catalog),
                Err(error @ BackupError::Store { .. }) => return Err(error),
                Err(error) => catalogs.unreadable.push((cluster, error)),
            }
        }

        catalogs.readable.sort_by_key(Catalog::last_time);
        Ok(catalogs)
    }
}

/// The restore points of one cluster.
struct Catalog {
    objects: Objects,
    /// The increments that exist, in ascending order.
    numbers: Vec<u64>,
    /// Empty if there is none.
    newest: BackupIncrement,
    /// Oldest first.
    ranges: Vec<PointRange>,
    /// The errors of the damaged increments that were skipped, by number.
    damaged: BTreeMap<u64, String>,
}

/// The errors of increments that cannot be read, by number.
type Damage = BTreeMap<u64, BackupError>;

/// Points that follow each other without a gap.
#[derive(Clone, Copy)]
struct PointRange {
    first_number: u64,
    first_time: Timestamp,
    last: pb::RestorePoint,
}

impl Catalog {
    async fn open(objects: Objects, skips_damage: bool) -> Result<Self, BackupError> {
        let numbers = objects.increment_numbers().await?;
        let mut catalog = Catalog {
            objects,
            numbers,
            newest: BackupIncrement::default(),
            ranges: Vec::new(),
            damaged: BTreeMap::new(),
        };

        let mut damage = Damage::new();
        catalog.newest = catalog.last_intact(1..=u64::MAX, &mut damage).await?.unwrap_or_default();
        if !skips_damage && let Some((_, error)) = damage.pop_last() {
            let advice = "It is the newest increment. With --truncate-damaged the restore goes on without it, and people who were \
                          forgotten in its last seconds come back";
            return Err(error.with_advice(advice));
        }

        catalog.ranges = catalog.read_ranges(&mut damage).await?;
        catalog.add_damage(damage);
        Ok(catalog)
    }

    fn add_damage(&mut self, damage: Damage) {
        self.damaged.extend(damage.into_iter().map(|(number, error)| (number, error.to_string())));
    }

    /// The last of these increments that can be read. Adds the errors of later ones to `damage`.
    async fn last_intact(
        &self,
        numbers: RangeInclusive<u64>,
        damage: &mut Damage,
    ) -> Result<Option<BackupIncrement>, BackupError> {
        let end = self.numbers.partition_point(|number| number <= numbers.end());
        let start = self.numbers.partition_point(|number| number < numbers.start()).min(end);
        for number in self.numbers[start..end].iter().rev() {
            match self.objects.increment(*number).await {
                Err(error) if error.is_damage() => drop(damage.insert(*number, error)),
                increment => return increment.map(Some),
            }
        }
        Ok(None)
    }

    async fn read_ranges(&self, damage: &mut Damage) -> Result<Vec<PointRange>, BackupError> {
        let mut ranges = Vec::new();
        let Some(oldest) = self.newest.fulls.iter().find_map(|full| full.first_point) else { return Ok(ranges) };

        let mut next = self.newest.last_point;
        while let Some(last) = next.filter(|last| last.number >= oldest.number) {
            // The first points of the oldest range may have expired.
            let first_number = last.range_number.max(oldest.number);
            let first_time = if last.range_number < oldest.number { oldest.ended } else { last.range_time };
            ranges.push(PointRange { first_number, first_time: Timestamp(first_time), last });
            next =
                self.last_intact(oldest.number..=first_number - 1, damage).await?.and_then(|before| before.last_point);
        }

        ranges.reverse();
        Ok(ranges)
    }

    fn has_keys(&self) -> bool {
        self.newest.topics.iter().any(|topic| topic.name == PEOPLE_TOPIC)
    }

    fn last_point(&self) -> Option<pb::RestorePoint> {
        self.ranges.last().map(|range| range.last)
    }

    fn first_time(&self) -> Option<Timestamp> {
        self.ranges.first().map(|range| range.first_time)
    }

    fn last_time(&self) -> Option<Timestamp> {
        self.last_point().map(|point| Timestamp(point.ended))
    }

    /// The last point at or before a time.
    async fn point_at(&self, at: Timestamp, skips_damage: bool) -> Result<pb::RestorePoint, BackupError> {
        let range = self.range_at(at)?;
        if Timestamp(range.last.ended) <= at {
            return Ok(range.last);
        }

        // The increments below `low` are not later than `at`, or cannot be read. Those from `high` on are later.
        let mut low = range.first_number;
        let mut high = range.last.number;
        let mut found = None;
        while low < high {
            let middle = low.midpoint(high);
            match self.last_intact(low..=middle, &mut Damage::new()).await? {
                Some(later) if later.last_point.is_some_and(|point| Timestamp(point.ended) > at) => high = later.number,
                earlier => {
                    found = earlier.and_then(|earlier| earlier.last_point).or(found);
                    low = middle + 1;
                }
            }
        }

        // An increment that cannot be read may be the point that was asked for.
        let is_certain =
            found.is_some_and(|point| skips_damage || Timestamp(point.ended) == at || point.number == low - 1);
        if !is_certain {
            self.objects.increment(low - 1).await.map_err(|error| match found {
                Some(point) => error.with_advice(&advise_earlier_point(point)),
                None => error,
            })?;
        }
        found.ok_or_else(|| self.no_point())
    }

    /// The newest range that has a time. The last point also stands for the minutes after it, in which an idle cluster stores nothing.
    fn range_at(&self, at: Timestamp) -> Result<PointRange, BackupError> {
        let end = |range: &PointRange| Timestamp(range.last.ended);
        let within = self.ranges.iter().rfind(|range| range.first_time <= at && at <= end(range));
        let just_after = self.ranges.last().filter(|range| end(range) <= at && at <= end(range) + HEARTBEAT);
        if let Some(range) = within.or(just_after) {
            return Ok(*range);
        }

        let before = self.ranges.iter().map(end).filter(|time| *time < at).max().map(show_time);
        let after = self.ranges.iter().map(|range| range.first_time).filter(|time| *time > at).min().map(show_time);
        let at = show_time(at);
        Err(match (before, after) {
            (Some(before), Some(after)) => BackupError::Refused(format!(
                "{at} is in a gap of the backup: the restore point before it is {before}, and the one after it {after}. Give one of them \
                 as --at"
            )),
            (Some(before), None) => BackupError::Refused(format!(
                "the backup ends before {at}: its last restore point is {before}. Omit --at to use it"
            )),
            (None, Some(after)) => {
                BackupError::Refused(format!("the backup begins after {at}: its oldest restore point is {after}"))
            }
            (None, None) => self.no_point(),
        })
    }

    fn no_point(&self) -> BackupError {
        BackupError::Refused(format!("{} has no restore point: its first backup is not complete", self.objects.url("")))
    }

    /// The increments that the store lacks although a point needs them, in ascending order.
    fn missing_numbers(&self) -> Vec<u64> {
        let Some(oldest) = self.newest.fulls.iter().find(|full| full.first_point.is_some()) else { return Vec::new() };
        (oldest.number + 1..=self.newest.number).filter(|number| self.numbers.binary_search(number).is_err()).collect()
    }

    /// The ranges without the points that need a missing increment, or one that is known to be damaged.
    async fn restorable_ranges(&self, missing: &[u64], damage: &mut Damage) -> Result<Vec<PointRange>, BackupError> {
        let mut ranges = self.ranges.clone();
        for (index, full) in self.newest.fulls.iter().enumerate() {
            let unusable = missing.iter().chain(self.damaged.keys()).copied();
            let Some(first_lost) = unusable.filter(|number| *number > full.number).min() else { continue };

            // The points are lost up to the first one of a later full backup.
            let next_start = self.newest.fulls[index + 1..].iter().find_map(|later| later.first_point);
            let lost_end = next_start.map_or(u64::MAX, |point| point.number);

            for range in std::mem::take(&mut ranges) {
                if first_lost.max(range.first_number) >= lost_end || range.last.number < first_lost {
                    ranges.push(range);
                    continue;
                }

                let before = self.last_intact(range.first_number..=first_lost - 1, damage).await?;
                let before = before.and_then(|increment| increment.last_point);
                ranges.extend(before.map(|last| PointRange { last, ..range }));

                if let Some(first) = next_start.filter(|point| point.number <= range.last.number) {
                    ranges.push(PointRange { first_number: first.number, first_time: Timestamp(first.ended), ..range });
                }
            }
        }
        Ok(ranges)
    }

    /// `numbers`: missing increments that follow each other. Never empty.
    fn describe_missing(&self, numbers: &[u64]) -> String {
        let first = BackupError::Missing(self.objects.url(&increment_name(numbers[0])));
        match numbers {
            [_, .., last] => format!("{first}, and so are the increments up to number {last}"),
            _ => first.to_string(),
        }
    }

    /// `is_newest`: no other cluster in the repository has a newer point.
    async fn into_listing(mut self, is_newest: bool) -> Result<ClusterBackup, BackupError> {
        let missing = self.missing_numbers();
        let mut damage = Damage::new();
        let ranges = self.restorable_ranges(&missing, &mut damage).await?;
        self.add_damage(damage);

        let mut warnings: Vec<String> = self.damaged.values().cloned().collect();
        warnings.extend(missing.chunk_by(|a, b| *a + 1 == *b).map(|numbers| self.describe_missing(numbers)));

        // Each restore reads the newest increment of every cluster.
        let is_end_damaged = self.damaged.keys().any(|number| *number > self.newest.number);
        let is_last_point_lost = ranges.last().map(|range| range.last) != self.last_point();
        let stops_restore = is_end_damaged || is_newest && is_last_point_lost;
        let problems = if stops_restore { std::mem::take(&mut warnings) } else { Vec::new() };

        let restored_at = self.newest.cluster.as_ref().map(|cluster| Timestamp(cluster.restored_at));
        Ok(ClusterBackup {
            cluster: self.objects.cluster,
            restored_at: restored_at.filter(|time| time.0 > 0),
            ranges: ranges.iter().map(|range| range.first_time..=Timestamp(range.last.ended)).collect(),
            keep: Duration::from_micros(self.newest.keep),
            bytes: size(&self.newest),
            problems,
            warnings,
        })
    }
}

pub(super) fn advise_earlier_point(point: pb::RestorePoint) -> String {
    format!("The last restore point before it is --at {}", show_time(Timestamp(point.ended)))
}
