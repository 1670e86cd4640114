//! A club that seals the addresses of its members. `docs/use/personal-data.md` quotes it.
//!
//! An address passes through a command, an event, a state, an answer, a timer, an effect and, if its mail bounces, a dead letter.
use corduroy::{
    prelude::*,
    tokio::{io::AsyncWriteExt as _, net::TcpStream},
};
use corduroy_webhooks::Webhooks;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Member {
    address: Option<Sealed<String>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Join(Sealed<String>),
    Remind(Sealed<String>),
    Greeted,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Event {
    Joined(Sealed<String>),
}

struct Members;

contract!(Members { name: "members", command: Command, event: Event, state: Member });

impl Aggregate for Members {
    fn decide(&self, _: &Member, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command {
            Command::Join(address) => {
                cx.emit(Event::Joined(address.clone()));
                cx.timer("renewal").after(Duration::from_hours(365 * 24), Command::Remind(address.clone()));
                cx.effect(Mail { subject: "Welcome".into(), to: address });
            }
            Command::Remind(address) => cx.effect(Mail { subject: "Please renew".into(), to: address }),
            Command::Greeted => {}
        }
        Ok(())
    }

    fn evolve(member: &mut Member, Event::Joined(address): &Event) {
        member.address = Some(address.clone());
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Mail {
    subject: String,
    to: Sealed<String>,
}

impl Effect for Mail {
    const NAME: &'static str = "mail";
    type Service = Members;

    fn id(&self) -> String {
        self.subject.clone()
    }
}

async fn mail(job: Job<Mail>) -> EffectResult<Mail> {
    // A member who was forgotten gets no mail.
    if let Some(address) = job.people().open(&job.data.to).await? {
        send_mail(&address, &job.data.subject).await?;
    }
    Ok(Command::Greeted)
}

/// Writes a line to the server in the variable `MAIL_SERVER`.
async fn send_mail(address: &str, subject: &str) -> Result<(), EffectError> {
    let mut server = TcpStream::connect(std::env::var("MAIL_SERVER")?).await?;
    server.write_all(format!("{address}: {subject}\n").as_bytes()).await?;
    if address.ends_with(".invalid") { Err(EffectError::permanent("the mail has bounced")) } else { Ok(()) }
}

async fn join(
    members: Caller<Members>,
    people: People,
    Path(id): Path<String>,
    Json(address): Json<String>,
) -> Result<Json<Member>, Problem> {
    let address = people.seal(&id, &address).await?;
    Ok(Json(members.send(&id, &Command::Join(address)).await?))
}

async fn show(
    members: Caller<Members>,
    people: People,
    Path(id): Path<String>,
) -> Result<Json<Option<String>>, Problem> {
    let address = members.get(&id).await?.and_then(|member| member.address);
    let address = address.ok_or_else(|| Problem::unknown("member", &id))?;
    Ok(Json(people.open(&address).await?))
}

fn routes() -> Routes {
    Routes::new()
        .route("/members/{id}", [get(show).needs(Right::Read("members")), put(join).needs(Right::Write("members"))])
}

fn main() -> ExitCode {
    let app = App::new("club").people().service(Members).effect(mail).http(routes());
    app.plugin(Webhooks::default()).main()
}
