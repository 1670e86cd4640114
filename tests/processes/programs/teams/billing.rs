//! The program of the other team, after its update.
mod billing_rules;
mod contracts;

fn main() -> std::process::ExitCode {
    corduroy::App::new("billing").service(contracts::billing::Billing).main()
}
