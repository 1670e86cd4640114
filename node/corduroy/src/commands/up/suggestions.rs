//! The commands that `corduroy up` suggests when its cluster is ready. They work when they are pasted into a shell, in their order.
use corduroy_runtime::program::shell_word;
use serde::Serialize;

/// In a command: the program as it was typed.
const PROGRAM: &str = "{program}";
/// In a command: the process id of a node that the cluster can lose.
const PID: &str = "{pid}";

/// Commands that show one thing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Suggestion {
    pub(super) title: String,
    pub(super) commands: Vec<String>,
}

impl Suggestion {
    pub(crate) fn new(title: &str, commands: &[&str]) -> Self {
        Suggestion { title: title.to_owned(), commands: commands.iter().map(|&command| command.to_owned()).collect() }
    }
}

/// What the commands need to know about the cluster.
pub(super) struct RunningCluster {
    /// This program as it was typed.
    pub(super) program: String,
    /// The assignments of environment variables without which commands would not find the cluster.
    pub(super) variables: Vec<String>,
    /// Whether each node runs all services of the program.
    pub(super) runs_all_services: bool,
    /// The process id of a node. `None`: the cluster is too small to lose one.
    pub(super) spare_pid: Option<u32>,
}

/// The suggestions for a cluster. `own`: those of the program, which may need any of its services.
pub(super) fn for_cluster(own: &[Suggestion], cluster: &RunningCluster) -> Vec<Suggestion> {
    let mut suggestions = if own.is_empty() || !cluster.runs_all_services { of_the_log() } else { own.to_vec() };
    if cluster.spare_pid.is_none() {
        suggestions.retain(|suggestion| !suggestion.commands.iter().any(|command| command.contains(PID)));
    }

    let pid = cluster.spare_pid.unwrap_or_default().to_string();
    for command in suggestions.iter_mut().flat_map(|suggestion| &mut suggestion.commands) {
        *command = command.replace(PID, &pid).replace(PROGRAM, &shell_word(&cluster.program));
    }

    if !cluster.variables.is_empty() {
        let export = format!("export {}", cluster.variables.join(" "));
        suggestions.insert(0, Suggestion::new("Let the commands find this cluster", &[&export]));
    }
    suggestions
}

/// Suggestions that work in every program.
fn of_the_log() -> Vec<Suggestion> {
    let append = [
        "{program} topics create clicks --partitions 3 --if-not-exists",
        "seq 10000 | {program} append clicks | tail -1",
    ];
    let kill = ["kill -9 {pid}", "{program} read clicks --from -1", "{program} status"];
    vec![
        Suggestion::new("Append records to a topic", &append),
        Suggestion::new("Kill a node. The others still have all records", &kill),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> RunningCluster {
        RunningCluster {
            program: "my bin/a".into(),
            variables: Vec::new(),
            runs_all_services: true,
            spare_pid: Some(7),
        }
    }

    fn commands(cluster: &RunningCluster) -> Vec<String> {
        let own = [Suggestion::new("Book", &["{program} book"]), Suggestion::new("Kill", &["kill {pid}", "true"])];
        for_cluster(&own, cluster).into_iter().flat_map(|suggestion| suggestion.commands).collect()
    }

    #[test]
    fn suggestions_get_the_program_a_process_and_the_variables() {
        let elsewhere = RunningCluster { variables: vec!["A=1".into(), "B=2".into()], ..cluster() };
        assert_eq!(commands(&elsewhere), ["export A=1 B=2", "'my bin/a' book", "kill 7", "true"]);
    }

    #[test]
    fn suggestions_that_the_cluster_cannot_follow_are_left_out() {
        assert_eq!(commands(&RunningCluster { spare_pid: None, ..cluster() }), ["'my bin/a' book"]);
        let partial = commands(&RunningCluster { runs_all_services: false, ..cluster() });
        assert!(partial[0].contains("topics create clicks"), "{partial:?}");
    }
}
