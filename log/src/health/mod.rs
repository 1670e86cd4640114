//! How a node reacts to problems of its own and of other nodes: a disk that is full, slow or stuck; entries that reach
//! no majority; a process that died; a leader that is not heard; a wrong clock.
//!
//! ```text
//!   wal: free space, time of the current write ──▶ Vitals ◀── disk and clock state of the peers (server)
//!      clocks: pure ───────────────┤
//!          judge: pure ────────────┼──▶ silent?   checked by raft::network: neither heartbeats nor entries are sent
//!                                  │
//!          watch: a task ──────────┴──▶ informs peers · transfers leadership · stops campaigning · halts
//!
//!   links: lost, refused ────────▶ Processes ◀── death reports of the peers (server)
//!                                  │
//!   death_reports, succession: pure┤
//!          failover: a task ───────┴──▶ informs peers · lifts leases · asks for votes
//!
//!          heartbeat: a task ─────────▶ heartbeats of all groups · election timers of followers without a leader
//! ```
//!
//! A leader whose disk hangs is as bad as a dead one but looks alive, because heartbeats need no disk. So it falls
//! silent (R25) and the followers elect another. A leader whose disk is full cannot accept appends, so it transfers
//! leadership to a replica that can (R66). A leader also transfers leadership if its clock is far from the others', because that
//! clock sets the timestamps of what it appends (R55), or if its heartbeats are answered while its entries do not arrive, as with a
//! wrong MTU (R68). A leader whose process died is replaced as soon as a majority has noticed (R26), not after a timeout.
//!
//! **Invariant**: a leader steps down only if a better node can take over. Where every disk is slow or full, the
//! leaders stay and reads continue. If entries do not arrive, only a transfer can show whether another leader does better. While
//! none does, such transfers become less and less frequent.
//! **Invariant**: the tasks run on the runtime, never on the WAL's thread, which may be stuck in the kernel.
mod watch;

mod failover;
mod succession;

mod heartbeat;

pub(crate) use failover::fail_over;
pub(crate) use heartbeat::run_heartbeats;
pub(crate) use watch::watch;
