//! Accounts that cannot be overdrawn.
//!
//! ```text
//! cargo run -- up
//! curl localhost:8001/accounts/ada --json '{"Deposit": {"amount": 30}}'
//! curl localhost:8002/accounts/ada
//! ```
use corduroy::prelude::*;
use serde::{Deserialize, Serialize};

/// What a client can ask for.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Deposit { amount: u32 },
    Withdraw { amount: u32 },
}

/// What has happened. Events stay in the log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Event {
    Deposited { amount: u32 },
    Withdrawn { amount: u32 },
}

/// The state of one account.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
}

struct Accounts;

contract!(Accounts { name: "accounts", command: Command, event: Event, state: Account });

impl Aggregate for Accounts {
    fn decide(&self, account: &Account, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command {
            Command::Deposit { amount } if account.balance.checked_add(i64::from(amount)).is_none() => {
                return Err(Refusal::new("balance-too-high", format!("cannot add {amount} to {}", account.balance)));
            }
            Command::Deposit { amount } => cx.emit(Event::Deposited { amount }),
            Command::Withdraw { amount } if i64::from(amount) > account.balance => {
                return Err(Refusal::new("no-funds", format!("the balance is {}", account.balance)));
            }
            Command::Withdraw { amount } => cx.emit(Event::Withdrawn { amount }),
        }
        Ok(())
    }

    fn evolve(account: &mut Account, event: &Event) {
        match *event {
            Event::Deposited { amount } => account.balance += i64::from(amount),
            Event::Withdrawn { amount } => account.balance -= i64::from(amount),
        }
    }
}

type Response = Result<Json<Account>, Problem>;

async fn change(accounts: Caller<Accounts>, Path(name): Path<String>, Json(command): Json<Command>) -> Response {
    accounts.send(&name, &command).await.map(Json)
}

async fn show(accounts: Caller<Accounts>, Path(name): Path<String>) -> Response {
    accounts.get(&name).await?.map(Json).ok_or_else(|| Problem::unknown("account", &name))
}

fn app() -> App {
    let account = [get(show).needs(Right::Read("accounts")), post(change).needs(Right::Write("accounts"))];
    App::new("template").service(Accounts).http(Routes::new().route("/accounts/{name}", account))
}

fn main() -> ExitCode {
    app().main()
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy::testing::{Rules, Simulation};

    #[test]
    fn withdrawal_needs_funds() {
        let mut rules = Rules::new(Accounts).given("ada", &[Event::Deposited { amount: 30 }]);
        assert_eq!(rules.when("ada", &Command::Withdraw { amount: 20 }).events(), [Event::Withdrawn { amount: 20 }]);
        assert!(rules.when("ada", &Command::Withdraw { amount: 20 }).refusal().is_some());
    }

    #[test]
    fn no_fault_overdraws_an_account() {
        Simulation::new(app())
            .workload(|clients| {
                for _ in 0..20 {
                    let name = clients.pick(&["ada", "bob"]);
                    let amount = clients.pick(&[10, 20, 50]);
                    let command = clients.pick(&[Command::Deposit { amount }, Command::Withdraw { amount }]);
                    clients.send::<Accounts>(name, command);
                }
            })
            .always::<Accounts>("no account is overdrawn", |account| account.balance >= 0)
            .run();
    }
}
