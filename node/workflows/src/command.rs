//! `corduroy workflows`: lists, shows and steers runs.
use crate::{http::WORKFLOWS, run::Status};
use clap::builder::PossibleValuesParser;
use corduroy::cli::Request;
use serde_json::{Value, json};

/// List, show and cancel the runs of workflows.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  corduroy workflows list
  corduroy workflows runs trips --status stopped
  corduroy workflows show trips t-17
  corduroy workflows cancel trips t-17 --reason 'the customer has called'

All need the right operate, and the right to read the workflow. Changes also need the right to write to it.")]
pub(crate) enum Subcommand {
    /// List the workflows of this program.
    List,
    /// List the runs of a workflow by key, with what each waits for.
    Runs {
        /// Name of the workflow.
        workflow: String,
        /// Only runs with this status.
        #[arg(long, value_parser = PossibleValuesParser::new(Status::ALL.map(Status::name)))]
        status: Option<String>,
        /// Only runs that were started with this version of the workflow.
        #[arg(long, value_name = "N")]
        workflow_version: Option<u32>,
        /// Only runs with later keys than this one.
        #[arg(long, value_name = "KEY")]
        after: Option<String>,
        /// Maximum number of runs.
        #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        limit: u32,
    },
    /// Show a run with its steps.
    ///
    /// A run that has ended keeps only its input and its result, unless it was terminated. `inspect WORKFLOW/KEY --events --format json`
    /// shows its events.
    Show {
        #[command(flatten)]
        run: RunArgs,
    },
    /// Cancel a run: stop its function, and undo its steps in reverse order.
    ///
    /// That is refused once the run has begun a step that cannot be undone.
    Cancel {
        #[command(flatten)]
        run: RunArgs,
        /// Why. Callers of the run get this text.
        #[arg(long, value_name = "TEXT", default_value = "an operator has cancelled the run")]
        reason: String,
    },
    /// Resume a stopped run, after its cause is fixed.
    ///
    /// A compensation that was refused is sent again. `dead-letters redrive --service WORKFLOW` resumes all stopped runs.
    Resume {
        #[command(flatten)]
        run: RunArgs,
    },
    /// End a step that will never end by itself.
    ///
    /// The function gets the refusal `skipped`, so the run usually fails and undoes its earlier steps. A sleep ends as usual, and a
    /// compensation counts as done. Check first that the step has not taken effect: it is never undone, and a command or an attempt
    /// that is under way cannot be recalled. If that succeeds later, its result becomes a dead letter.
    Skip {
        #[command(flatten)]
        run: RunArgs,
        /// Number of the step, as printed by `show`.
        step: usize,
        /// Why.
        #[arg(long, value_name = "TEXT")]
        reason: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
    /// End a run at once, without undoing its steps.
    ///
    /// This prints the steps, so that you can undo them by hand. Those that were under way are shown as skipped, but may still take effect.
    Terminate {
        #[command(flatten)]
        run: RunArgs,
        /// Why. Callers of the run get this text.
        #[arg(long, value_name = "TEXT")]
        reason: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// Name of the workflow.
    workflow: String,
    /// Key of the run.
    key: String,
}

impl RunArgs {
    fn request(&self, new: fn(&str) -> Request) -> Request {
        let request = new(WORKFLOWS).at(&self.workflow).at("runs").at(&self.key);
        request.hint("unknown-workflow", NAMES).for_people(without_empty_fields)
    }
}

const NAMES: &str = "`workflows list` prints the names";

impl From<Subcommand> for Request {
    fn from(command: Subcommand) -> Self {
        match command {
            Subcommand::List => Request::get(WORKFLOWS),
            Subcommand::Runs { workflow, status, workflow_version, after, limit } => Request::get(WORKFLOWS)
                .at(workflow)
                .at("runs")
                .query("status", status)
                .query("version", workflow_version.map(|version| version.to_string()))
                .query("after", after)
                .query("limit", Some(limit.to_string()))
                .hint("unknown-workflow", NAMES)
                .columns(&["key", "status", "version", "updatedAt", "waitsFor", "reason"]),
            Subcommand::Show { run } => run.request(Request::get),
            Subcommand::Cancel { run, reason } => {
                run.request(Request::post).at("cancel").body(json!({ "reason": reason }))
            }
            Subcommand::Resume { run } => run.request(Request::post).at("resume"),
            Subcommand::Skip { run, step, reason, yes } => run
                .request(Request::post)
                .confirm(|_| "the run will go on as if this step had not taken effect".into(), yes)
                .at("skip")
                .body(json!({ "step": step, "reason": reason })),
            Subcommand::Terminate { run, reason, yes } => run
                .request(Request::post)
                .confirm(|run| format!("this ends the run {} without undoing its steps", run["key"]), yes)
                .at("terminate")
                .body(json!({ "reason": reason })),
        }
    }
}

/// Leaves out what a run does not have, and shows its steps with their numbers first.
fn without_empty_fields(mut run: Value) -> Value {
    if let Some(steps) = run["steps"].as_array_mut() {
        for step in steps {
            let result = step["result"].as_str().unwrap_or("pending");
            *step = json!({ "#": step["number"], "action": step["action"], "result": result });
        }
    }
    if let Some(fields) = run.as_object_mut() {
        fields.retain(|_, value| !value.is_null() && *value != json!([]));

        // Values of the workflow stay JSON. A list of them would become a table.
        let values = fields.iter_mut().filter(|(name, _)| ["input", "output", "signals"].contains(&name.as_str()));
        values.for_each(|(_, value)| *value = value.to_string().into());
    }
    run
}
