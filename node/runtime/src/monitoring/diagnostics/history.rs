//! The last elections that a node has seen, and the backups that it was told of.
//!
//! They are in the file `history` of its data directory. Every replica of a partition records its elections, and every node each
//! backup, so the loss of one node loses none of them.
use super::{lock, micros};
use corduroy_log::{Log, telemetry::LeaderChange};
use corduroy_proto::v1::{BackupRun, BackupState, Election, NodeHistory};
use prost::Message as _;
use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    sync::Mutex,
};
use tokio::task::spawn_blocking;

const FILE: &str = "history";
/// How many events are kept. The file has at most 1.8 MB, and usually a tenth of that.
const MAX_ELECTIONS: usize = 5000;
const MAX_BACKUPS: usize = 100;

#[derive(Default)]
pub(crate) struct History(Mutex<State>);

#[derive(Default)]
struct State {
    events: NodeHistory,
    is_saved: bool,
}

impl History {
    /// Reads the file, if there is one. A file that cannot be read must not stop a node.
    pub(crate) fn load(&self, dir: &Path) {
        let path = dir.join(FILE);
        let events = fs::read(&path).and_then(|bytes| Ok(NodeHistory::decode(&bytes[..])?)).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(path = %path.display(), %error, "cannot read the history of elections and backups; it begins again");
            }
            NodeHistory::default()
        });
        *lock(&self.0) = State { events, is_saved: true };
    }

    /// Writes the file, if there is something new.
    pub(crate) async fn save(&self, log: &Log, dir: &Path) -> io::Result<()> {
        let bytes = {
            let mut state = lock(&self.0);
            state.add_elections(log.take_leader_changes());
            if std::mem::replace(&mut state.is_saved, true) {
                return Ok(());
            }
            state.events.encode_to_vec()
        };

        let path = dir.join(FILE);
        spawn_blocking(move || replace_file(&path, &bytes)).await?.inspect_err(|_| lock(&self.0).is_saved = false)
    }

    /// The elections from a time on, and all backups.
    pub(super) fn events(&self, log: &Log, since: u64) -> NodeHistory {
        let mut state = lock(&self.0);
        state.add_elections(log.take_leader_changes());
        let elections = state.events.elections.iter().filter(|election| election.time >= since).cloned();
        NodeHistory { elections: elections.collect(), backups: state.events.backups.clone() }
    }

    /// Adds a run, or replaces its earlier report. `now`: in microseconds since 1970.
    pub(crate) fn add_backup(&self, run: BackupRun, now: u64) {
        let mut state = lock(&self.0);
        state.is_saved = false;

        let backups = &mut state.events.backups;
        match backups.iter_mut().find(|known| known.id == run.id) {
            Some(known) => *known = BackupRun { began: known.began, updated: now, ..run },
            None => backups.push(BackupRun { began: now, updated: now, ..run }),
        }

        if backups.len() > MAX_BACKUPS {
            // However many runs fail, the last complete one stays known.
            let last_complete = backups.iter().rposition(|run| run.state() == BackupState::Complete);
            backups.remove(usize::from(last_complete == Some(0)));
        }
    }
}

/// Writes a temporary file and renames it, so that a crash leaves the old content or the new one.
pub(crate) fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file = fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(temporary, path)
}

impl State {
    fn add_elections(&mut self, changes: Vec<LeaderChange>) {
        self.is_saved &= changes.is_empty();

        let elections = &mut self.events.elections;
        elections.extend(changes.into_iter().map(|change| Election {
            time: change.time.0,
            partition: change.partition,
            term: change.term,
            leader: change.leader,
            previous: change.previous,
            reason: change.reason.as_str().into(),
            leaderless: change.leaderless.map(micros),
        }));
        elections.drain(..elections.len().saturating_sub(MAX_ELECTIONS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_complete_backup_outlasts_any_number_of_failed_ones() {
        let history = History::default();
        let run = |id, state: BackupState| BackupRun { id, state: state.into(), ..BackupRun::default() };
        history.add_backup(run(0, BackupState::Unfinished), 5);
        history.add_backup(run(0, BackupState::Complete), 7);
        (1..300).for_each(|id| history.add_backup(run(id, BackupState::Failed), 9));
        let backups = &lock(&history.0).events.backups;
        assert_eq!(backups[0], BackupRun { began: 5, updated: 7, ..run(0, BackupState::Complete) });
        assert_eq!((backups.len(), backups[1].id), (MAX_BACKUPS, 201));
    }
}
