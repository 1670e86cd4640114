//! Decides over which route this node reaches a peer: directly, or by a *detour* through another node. `router` sends the pings and
//! acts on the decisions. A *silence* is a time in which the pings get no answer.
//!
//! **Invariant**: a silent route is left only for another one that has answered in the meantime. So a peer that is paused, busy or
//! far away keeps its route, and no time limit has to fit the network.
use crate::id::NodeId;
use std::time::Duration;

/// After this time without an answer, other routes are tried.
const SILENCE: Duration = Duration::from_millis(500);
/// Replaces [`SILENCE`] after a recent silence. The silences of a flapping link may all be short, but they stall connections for seconds.
const REPEATED_SILENCE: Duration = Duration::from_millis(300);
/// Time in which connections are opened again after they were replaced.
const RECONNECT_TIME: Duration = Duration::from_secs(1);
/// How long a detour is used before the direct route is tried again. Doubles while that fails again soon, so a link that flaps costs
/// ever fewer interruptions.
const MIN_DETOUR: Duration = Duration::from_secs(2);
const MAX_DETOUR: Duration = Duration::from_secs(32);
/// An answer that is later than expected by this much counts as delayed. TCP needs twice as long to repeat a lost packet.
const DELAY: Duration = Duration::from_millis(100);
/// A direct route that has worked for this long does not flap.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// A peer whose pings take this long is slow: it is far away, or one of both nodes is overloaded.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(50);
/// The extra time that Raft groups wait for a slow peer, in round trips of a ping. A Raft message takes longer than a ping, because
/// it waits in more queues on both nodes.
const PATIENCE_ROUND_TRIPS: u32 = 8;
const MAX_PATIENCE: Duration = Duration::from_secs(10);
/// A peer sends a clock reading once a second. It counts as heard until it has missed two.
const HEARD_FOR: Duration = Duration::from_millis(2500);
/// A peer that is heard, and answers no ping for this long, is not just busy.
const UNREACHED_AFTER: Duration = Duration::from_secs(3);

/// How well a node is in touch with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reach {
    /// The peer answers, or did so until a moment ago.
    Answers,
    /// Small messages of the peer arrive, but it answers no pings. Its peer port is blocked, or large packets are lost.
    OnlyHeard,
    /// Nothing arrives from the peer.
    Silent,
}

impl Reach {
    /// Takes the times since the last answer to a ping, and since the last clock reading on a connection that is still open.
    pub(super) fn of_silent_route(silence: Duration, clock_age: Option<Duration>) -> Self {
        // The last reading of a process that hangs is as old as its last answer.
        let is_heard = clock_age.is_some_and(|age| age < HEARD_FOR && age + SILENCE < silence);
        match is_heard {
            false => Reach::Silent,
            true if silence < UNREACHED_AFTER => Reach::Answers,
            true => Reach::OnlyHeard,
        }
    }
}

/// The path that all connections to one peer take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Route {
    #[default]
    Direct,
    /// A detour through this node.
    Via(NodeId),
}

/// Which routes should be tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Search {
    None,
    /// The detour works, but the direct route may work again.
    Direct,
    /// The route does not answer.
    All,
}

/// What is known of the route to one peer. Times are those of a monotonic clock.
#[derive(Debug, Default)]
pub(super) struct RouteState {
    route: Route,
    /// When the peer last answered a ping. `None`: there is no connection for pings.
    answered_at: Option<Duration>,
    /// The longest of the recent round trips. It fades by a tenth with each answer.
    round_trip: Duration,
    /// The longest round trip on `route` since the last probation of the direct route began.
    slowest_in_probation: Duration,
    /// The connections to the peer, except that for pings, were ended during the present silence.
    is_given_up: bool,
    /// When the last silence ended.
    silence_ended_at: Option<Duration>,
    /// When the other connections were last replaced with a route that answers.
    replaced_at: Option<Duration>,
    /// When `route` was chosen.
    chosen_at: Duration,
    /// How long the last detour had to be used before the direct route was tried again. Zero: there was none.
    detour_time: Duration,
}

impl RouteState {
    pub(super) fn route(&self) -> Route {
        self.route
    }

    /// Whether the peer answers without a detour.
    pub(super) fn is_direct(&self, now: Duration) -> bool {
        self.route == Route::Direct && self.answers(now)
    }

    pub(super) fn answers(&self, now: Duration) -> bool {
        self.answered_at.is_some_and(|at| now.saturating_sub(at) < SILENCE + self.round_trip / 2)
    }

    /// Whether connections are missing only because the route has just changed.
    pub(super) fn is_reconnecting(&self, now: Duration) -> bool {
        self.answers(now) && self.replaced_at.is_some_and(|at| now < at + RECONNECT_TIME + self.patience(now))
    }

    /// How much longer than usual Raft groups wait for this peer: zero, unless it answers, but slowly.
    pub(super) fn patience(&self, now: Duration) -> Duration {
        let is_slow = self.answers(now) && self.round_trip >= SLOW_ROUND_TRIP;
        if is_slow { (PATIENCE_ROUND_TRIPS * self.round_trip).min(MAX_PATIENCE) } else { Duration::ZERO }
    }

    pub(super) fn search(&self, now: Duration) -> Search {
        let was_silent = self.silence_ended_at.is_some_and(|at| now < at + STABLE_AFTER);
        let limit = if was_silent { REPEATED_SILENCE } else { SILENCE };
        match self.route {
            _ if self.answered_at.is_none_or(|at| now >= at + limit) => Search::All,
            Route::Via(_) if now >= self.chosen_at + self.detour_time => Search::Direct,
            Route::Via(_) | Route::Direct => Search::None,
        }
    }

    /// Whether an attempt at `route` gets a head start. While there is a connection for pings, every route except the current one
    /// does. Otherwise the direct route does.
    pub(super) fn prefers(&self, route: Route) -> bool {
        if self.answered_at.is_some() { route != self.route } else { route == Route::Direct }
    }

    /// Records that the direct route has answered a first ping, while the detour works.
    pub(super) fn begin_probation(&mut self) {
        self.slowest_in_probation = Duration::ZERO;
    }

    /// Whether the direct route may replace the detour. Takes its first round trip, and the slowest one after that.
    ///
    /// A delay shows that the link loses packets, unless the detour had one too: a busy node answers late on all routes.
    pub(super) fn passes_probation(&self, first: Duration, slowest: Duration) -> bool {
        slowest < (2 * first).max(self.slowest_in_probation) + DELAY
    }

    fn end_silence(&mut self, now: Duration) {
        if self.answered_at.is_some_and(|at| now >= at + SILENCE) {
            self.silence_ended_at = Some(now);
        }
    }

    pub(super) fn record_answer(&mut self, now: Duration, round_trip: Duration) {
        self.end_silence(now);
        self.round_trip = round_trip.max(self.round_trip * 9 / 10);
        self.slowest_in_probation = self.slowest_in_probation.max(round_trip);
        self.answered_at = Some(now);
        self.is_given_up = false;
    }

    /// Returns whether the connections to the peer must end now: it has fallen silent, and `is_replaced` says that another node has
    /// succeeded it as a leader. Returns `true` once per silence.
    pub(super) fn give_up(&mut self, now: Duration, is_replaced: impl FnOnce() -> bool) -> bool {
        let gives_up = self.answered_at.is_some() && !self.answers(now) && !self.is_given_up && is_replaced();
        self.is_given_up |= gives_up;
        gives_up
    }

    /// Records that the connection for pings is lost. Returns whether the other connections must be replaced.
    ///
    /// Without a route that works, connections go the direct way. Only there can a refusal show that the peer's process has died.
    pub(super) fn record_loss(&mut self, now: Duration) -> bool {
        self.answered_at = None;
        self.change(Route::Direct, now)
    }

    /// Switches to a route on which a new connection for pings has answered. Returns whether the other connections must be
    /// replaced. They must even if the route is the same, if the old connection for pings had fallen silent: a firewall may have
    /// dropped the state of all of them.
    pub(super) fn choose(&mut self, route: Route, now: Duration) -> bool {
        self.end_silence(now);
        let has_replaced_one = self.answered_at.replace(now).is_some();
        let replaces_others = self.change(route, now) || has_replaced_one;
        if replaces_others {
            self.replaced_at = Some(now);
        }
        replaces_others
    }

    fn change(&mut self, route: Route, now: Duration) -> bool {
        if route == self.route {
            return false;
        }

        if self.route == Route::Direct {
            let flaps = now.saturating_sub(self.chosen_at) < STABLE_AFTER;
            self.detour_time = if flaps { (2 * self.detour_time).clamp(MIN_DETOUR, MAX_DETOUR) } else { MIN_DETOUR };
        }
        self.route = route;
        self.chosen_at = now;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Takes a detour that keeps answering, until the direct route may be tried. Returns how long that took.
    fn take_detour(state: &mut RouteState, now: &mut Duration) -> u64 {
        let began = *now;
        assert!(state.choose(Route::Via(3), began));
        while state.search(*now) == Search::None {
            *now += SECOND;
            state.record_answer(*now, Duration::ZERO);
        }
        assert!(state.choose(Route::Direct, *now));
        (*now - began).as_secs()
    }

    #[test]
    fn peer_is_heard_only_if_its_messages_go_on_after_its_answers() {
        let reach = |silence, age: Option<u64>| {
            Reach::of_silent_route(Duration::from_millis(silence), age.map(Duration::from_millis))
        };

        assert_eq!(reach(1100, Some(1000)), Reach::Silent, "it is paused");
        assert_eq!(reach(1100, Some(100)), Reach::Answers, "it may be busy");
        assert_eq!(reach(9000, Some(900)), Reach::OnlyHeard);
        assert_eq!(reach(9000, Some(3000)), Reach::Silent);
        assert_eq!(reach(9000, None), Reach::Silent);
    }

    #[test]
    fn other_routes_are_tried_only_while_the_peer_is_silent() {
        let mut state = RouteState::default();
        assert_eq!(state.search(Duration::ZERO), Search::All);
        assert!(!state.choose(Route::Direct, SECOND), "the first connections stay");

        assert_eq!(state.search(SECOND + SILENCE / 2), Search::None);
        assert_eq!(state.search(SECOND + SILENCE), Search::All);
        assert!(state.prefers(Route::Via(3)) && !state.prefers(Route::Direct));
        state.record_answer(3 * SECOND, Duration::ZERO);
        assert_eq!(state.search(3 * SECOND), Search::None);
        assert_eq!(state.search(3 * SECOND + REPEATED_SILENCE), Search::All);
    }

    #[test]
    fn only_a_peer_that_answers_slowly_gets_patience() {
        let mut state = RouteState::default();
        state.record_answer(SECOND, SECOND / 100);
        assert_eq!(state.patience(SECOND), Duration::ZERO);

        state.record_answer(2 * SECOND, SECOND / 4);
        state.record_answer(2 * SECOND, SECOND / 100);
        assert!(state.patience(2 * SECOND) > SECOND, "one quick answer does not end it");
        assert_eq!(state.patience(3 * SECOND), Duration::ZERO, "a silence does");
    }

    #[test]
    fn link_that_flaps_is_avoided_for_ever_longer() {
        let mut state = RouteState::default();
        let mut now = 100 * SECOND;
        assert_eq!([(); 6].map(|()| take_detour(&mut state, &mut now)), [2, 4, 8, 16, 32, 32]);

        now += STABLE_AFTER;
        assert_eq!(take_detour(&mut state, &mut now), 2);
    }

    #[test]
    fn delay_fails_a_probation_unless_the_detour_had_one_too() {
        let mut state = RouteState::default();
        state.choose(Route::Via(3), SECOND);
        state.record_answer(2 * SECOND, SECOND);

        state.begin_probation();
        state.record_answer(3 * SECOND, SECOND / 100);
        assert!(state.passes_probation(SECOND / 200, SECOND / 100));
        assert!(state.passes_probation(SECOND / 2, SECOND / 2), "the link is slow, but steady");
        assert!(!state.passes_probation(SECOND / 200, SECOND / 5), "a packet was lost");

        state.record_answer(4 * SECOND, SECOND / 5);
        assert!(state.passes_probation(SECOND / 200, SECOND / 5));
    }

    #[test]
    fn connections_are_replaced_with_a_silent_one_but_not_a_lost_one() {
        let mut state = RouteState::default();
        state.choose(Route::Direct, SECOND);
        assert!(state.choose(Route::Direct, 2 * SECOND));
        assert!(!state.record_loss(3 * SECOND));
        assert!(!state.choose(Route::Direct, 4 * SECOND));
    }

    #[test]
    fn lost_detour_gives_way_to_the_direct_route() {
        let mut state = RouteState::default();
        state.choose(Route::Via(3), SECOND);
        assert!(state.record_loss(2 * SECOND));
        assert_eq!((state.route(), state.search(2 * SECOND)), (Route::Direct, Search::All));
    }
}
