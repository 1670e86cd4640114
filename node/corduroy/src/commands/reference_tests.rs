//! Generates `docs/reference/commands.md` from the help texts. Options that many commands share are printed once.
use super::{command_line, node};
use crate::{
    App, NewProject,
    cli::with_common_rules,
    connect::{AdminArgs, GrpcArgs},
    request::HttpArgs,
};
use clap::{Arg, Command};
use std::fs;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/commands.md");

/// The column at which help texts are wrapped.
const WIDTH: usize = 100;

const INTRODUCTION: &str = "\
# Commands

This page is generated from the help texts. Every program has these commands under its own name, except `new`. Only programs with
[personal data](../use/personal-data.md) have `people`. [Settings](settings.md) lists the keys of a node's configuration file.

Every command takes the options of [`corduroy`](#corduroy) itself. Other [shared options](#shared-options) are printed once, too.
";

/// How the paragraph begins in which the help of `node` lists the settings. The book has a page for them.
const LIST_OF_SETTINGS: &str = "Keys of the configuration file:";

/// Options that several commands take together.
struct SharedOptions {
    name: &'static str,
    /// A command that has only these options.
    command: Command,
}

impl SharedOptions {
    fn of<A: clap::Args>(name: &'static str) -> Self {
        let empty = Command::new("options").disable_help_flag(true).term_width(WIDTH);
        let mut command = with_common_rules(A::augment_args(empty));
        command.build();
        SharedOptions { name, command }
    }

    fn are_taken_by(&self, command: &Command) -> bool {
        self.command.get_arguments().all(|option| has_option(command, option))
    }

    /// The section that lists these options. It only names those that an `earlier` section has.
    fn section(&self, earlier: &[SharedOptions]) -> String {
        let printed: Vec<&Command> = earlier.iter().map(|options| &options.command).collect();
        let list = render_list(&hide_options(&self.command, &printed), "{options}");
        let mut section = format!("\n### The {} options\n\n```text\n{list}\n```\n", self.name);

        let mut repeated = Vec::new();
        for option in self.command.get_arguments() {
            if printed.iter().any(|command| has_option(command, option)) {
                repeated.push(format!("`{option}`"));
            }
        }
        if !repeated.is_empty() {
            section += &format!("\nThey also include these, as above: {}.\n", repeated.join(", "));
        }
        section
    }
}

/// Whether a command has this option, with the same meaning. A name alone does not tell: `--timeout` has two defaults.
fn has_option(command: &Command, option: &Arg) -> bool {
    command.get_arguments().any(|own| {
        own.get_id() == option.get_id()
            && own.get_help() == option.get_help()
            && own.get_default_values() == option.get_default_values()
    })
}

/// A copy of `command` whose help leaves out the options of `others`.
fn hide_options(command: &Command, others: &[&Command]) -> Command {
    command.clone().mut_args(|option| {
        if others.iter().any(|other| has_option(other, &option)) { option.hide(true) } else { option }
    })
}

/// The part of the long help that a template of clap selects, without empty lines around it.
fn render(command: &Command, template: &'static str) -> String {
    let help = command.clone().help_template(template).render_long_help().to_string();
    let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
    lines.join("\n").trim_matches('\n').to_owned()
}

/// As [`render`], for a list of arguments or options. The list has no empty lines.
fn render_list(command: &Command, template: &'static str) -> String {
    let list = render(command, template);
    let lines: Vec<&str> = list.lines().filter(|line| !line.is_empty()).collect();
    lines.join("\n")
}

/// The help of a command as a code block. It lists neither subcommands nor the options of the commands in `printed`.
fn help_block(command: &Command, printed: &[&Command]) -> String {
    let mut paragraphs = vec![render(command, "{about}")];
    if runs_alone(command) {
        paragraphs.push(render(command, "{usage-heading} {usage}"));
    }

    let own = hide_options(command, printed);
    for (heading, template) in [("Arguments", "{positionals}"), ("Options", "{options}")] {
        let list = render_list(&own, template);
        if !list.is_empty() {
            paragraphs.push(format!("{heading}:\n{list}"));
        }
    }

    for paragraph in render(command, "{after-help}").split("\n\n") {
        if !paragraph.is_empty() && !paragraph.starts_with(LIST_OF_SETTINGS) {
            paragraphs.push(paragraph.to_owned());
        }
    }
    format!("```text\n{}\n```\n", paragraphs.join("\n\n"))
}

/// The section of a command, and those of its subcommands. `level` is that of the first heading.
fn sections(command: &Command, level: usize, program: &Command, shared: &[SharedOptions]) -> String {
    let title = command.get_bin_name().expect("the command line is built");
    let mut text = format!("\n{} {title}\n\n", "#".repeat(level));

    let mut printed = vec![program];
    for options in shared.iter().filter(|options| options.are_taken_by(command)) {
        printed.push(&options.command);
        if runs_alone(command) {
            let name = options.name;
            text += &format!("Takes [the {name} options](#the-{}-options).\n\n", name.to_lowercase());
        }
    }
    text += &help_block(command, &printed);

    for subcommand in command.get_subcommands().filter(|command| is_listed(command)) {
        text += &sections(subcommand, level + 1, program, shared);
    }
    text
}

/// Whether a command works without a subcommand. If not, the sections of its subcommands show how to call it.
fn runs_alone(command: &Command) -> bool {
    !command.is_subcommand_required_set()
}

fn is_listed(command: &Command) -> bool {
    command.get_name() != "help" && !command.is_hide_set()
}

/// The commands that the program's help lists under one heading.
struct CommandGroup<'a> {
    heading: &'static str,
    commands: Vec<&'a Command>,
}

fn command_groups<'a>(app: &App, program: &'a Command) -> Vec<CommandGroup<'a>> {
    let mut groups: Vec<CommandGroup<'a>> = Vec::new();
    for entry in &app.commands {
        let command = program.find_subcommand(entry.name).expect("the command line has each command of the program");
        if !is_listed(command) {
            continue;
        }

        match groups.iter().position(|group| group.heading == entry.group) {
            Some(index) => groups[index].commands.push(command),
            None => groups.push(CommandGroup { heading: entry.group, commands: vec![command] }),
        }
    }
    groups
}

/// A table with a link to each command.
fn index(groups: &[CommandGroup<'_>]) -> String {
    let mut table = "\n| subject | commands |\n|---|---|\n".to_owned();
    for group in groups {
        let names = group.commands.iter().map(|command| command.get_name());
        let links: Vec<String> = names.map(|name| format!("[`{name}`](#corduroy-{name})")).collect();
        table += &format!("| {} | {} |\n", group.heading, links.join(", "));
    }
    table
}

fn page() -> String {
    let app = App::new("corduroy").people().plugin(NewProject);
    let mut program = command_line(&app).expect("no command is there twice").term_width(WIDTH);
    program.build();

    let groups = command_groups(&app, &program);
    let shared = [
        SharedOptions::of::<AdminArgs>("admin"),
        SharedOptions::of::<GrpcArgs>("gRPC"),
        SharedOptions::of::<HttpArgs>("HTTP"),
        SharedOptions::of::<node::Settings>("node"),
    ];

    let mut page = format!("{INTRODUCTION}{}\n## corduroy\n\n{}", index(&groups), help_block(&program, &[]));
    page += "\n## Shared options\n";
    for (position, options) in shared.iter().enumerate() {
        page += &options.section(&shared[..position]);
    }

    for group in &groups {
        page += &format!("\n## {}\n", group.heading);
        for command in &group.commands {
            page += &sections(command, 3, &program, &shared);
        }
    }
    page
}

/// `CORDUROY_UPDATE_GOLDEN=1` writes the page.
#[test]
fn page_of_commands_is_up_to_date() {
    let page = page();
    if std::env::var_os("CORDUROY_UPDATE_GOLDEN").is_some() {
        fs::write(PATH, &page).expect("the page can be written");
    }

    let stored = fs::read_to_string(PATH).expect("the page can be read");
    assert!(stored == page, "{PATH} is outdated: run this test with CORDUROY_UPDATE_GOLDEN=1");
}
