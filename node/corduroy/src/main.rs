//! The `corduroy` command: a program without services, so a replicated log and its tools.

fn main() -> std::process::ExitCode {
    corduroy::App::new("corduroy").plugin(corduroy::NewProject).main()
}
