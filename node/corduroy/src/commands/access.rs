//! `corduroy access`: creates, renews and revokes credentials, and changes the rules that say what their owners may do.
use crate::{
    cli::block_on,
    connect::AdminArgs,
    exit::Failure,
    output::{Format, Output, table},
    records::rfc3339,
};
use corduroy_client::{AccessInfo, Admin, Credentials, Error};
use corduroy_runtime::config::{parse_duration, show_duration};
use corduroy_tls::save_secret;
use rustix::fs::{FileType, Mode, fchmod, fstat};
use serde_json::{Value, json};
use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

/// Manage credentials of people and programs.
///
/// Each has a name and rules. What no rule allows is denied. Needs the right `admin`, or the cluster key.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy access new ada --role admin --output ada.cred
  corduroy access new billing --allow read:orders,write:receipts --valid 90d --output billing.cred
  corduroy access renew billing --valid 90d --output billing.cred
  corduroy access token prometheus --role metrics    for the header `Authorization: Bearer TOKEN`
  corduroy access allow billing write:seats
  corduroy access revoke billing

Rules:
  read:NAME, write:NAME   a topic or service; `*` at the end matches any rest
  read:SERVICE/TENANT     likewise write: only one tenant, through routes that serve tenants
  cursor:NAME             use the cursors and groups NAME and NAME/...; not needed for one's own name
  operate                 handle dead letters and timers, pause services, skip events, list webhooks. Keys and data need read:NAME
  metrics                 metrics, and details of health checks
  admin                   everything, including topics and credentials

Roles:
  operator   read:*, write:webhook, cursor:*, operate, metrics
  writer     read:*, write:*, metrics
  reader     read:*, metrics
  metrics, admin: the rules of the same name

`curl --cacert` accepts a credentials file, too.

JSON of `list`: [{\"name\",\"rules\",\"created\",\"expires\",\"overlapEnds\"}]. expires is null if the credentials do not expire, \
and overlapEnds if none from before a renewal are valid.")]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create credentials, and print their file.
    New(NewAccess),
    /// Create credentials, and print only the token.
    Token(NewAccess),
    /// Create other credentials for a name, while its old ones stay valid for a time.
    Renew {
        /// Name, as printed by `list`.
        name: String,
        /// How long the old credentials stay valid, unless they expire before. 0s if they were stolen.
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_duration)]
        overlap: Duration,
        /// Print only the token.
        #[arg(long)]
        token: bool,
        #[command(flatten)]
        issue: Issue,
    },
    /// Print the settings with which a Kafka client uses a credentials file.
    Kafka {
        /// A file from `access new`. The client needs it, too, for the certificate of the cluster.
        file: PathBuf,
        /// The library. librdkafka is in kcat and confluent-kafka; python is for kafka-python.
        #[arg(long = "for", value_name = "LIBRARY", default_value = "librdkafka", value_parser = ["librdkafka", "java", "python"])]
        library: String,
    },
    /// List the names with their rules.
    List,
    /// Add rules to a name.
    Allow {
        /// Name, as printed by `list`.
        name: String,
        /// Rules to add, such as write:seats.
        #[arg(required = true, value_name = "RULE")]
        rules: Vec<String>,
        /// Remove all other rules.
        #[arg(long)]
        only: bool,
    },
    /// Revoke credentials. Running streams end, too.
    Revoke {
        /// Name, as printed by `list`.
        name: String,
    },
}

#[derive(Debug, clap::Args)]
struct NewAccess {
    /// Name of the person or program, such as billing.
    name: String,
    /// Role, which stands for several rules.
    #[arg(
        long,
        value_name = "ROLE",
        value_parser = ["admin", "operator", "writer", "reader", "metrics"],
        required_unless_present = "allow"
    )]
    role: Option<String>,
    /// Rules, such as read:orders,write:receipts.
    #[arg(long, value_name = "RULE,...", value_delimiter = ',')]
    allow: Vec<String>,
    #[command(flatten)]
    issue: Issue,
}

#[derive(Debug, clap::Args)]
struct Issue {
    /// Write to this file instead of standard output. Unlike `> FILE`, it keeps the old content if the command fails.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Time after which the credentials expire, such as 90d. Default: the setting access.max_validity, or never.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    valid: Option<Duration>,
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let format = format.unwrap_or(Format::Text);
    if let Command::Kafka { file, library } = &args.command {
        return print_kafka_settings(file, library);
    }

    block_on(args.admin.run(async |admin| {
        let mut out = Output::new();
        match &args.command {
            Command::New(new) => new.create(&admin, false).await?,
            Command::Token(new) => new.create(&admin, true).await?,
            Command::Renew { name, overlap, token, issue } => {
                issue.check_output()?;
                let renewed = admin.renew_access(name, issue.valid, *overlap).await?;
                let old = format!("the old credentials of {name} end within {}", show_duration(*overlap));
                issue.write(&renewed, *token).map_err(|why| Failure::refused(format!("{why}. Renew again: {old}")))?;
                eprintln!("{old}");
            }
            Command::Kafka { .. } => unreachable!("it needs no node"),
            Command::List => {
                let all = admin.list_access().await?;
                match format {
                    Format::Json => out.json(&all.iter().map(access_json).collect::<Vec<_>>())?,
                    Format::Text if all.is_empty() => out.hint("no credentials yet; try `corduroy access new`")?,
                    Format::Text => out.line(&table(&["name", "rules", "created", "expires"], all.iter().map(row)))?,
                }
            }
            Command::Allow { name, rules, only } => {
                let mut allowed = if *only { Vec::new() } else { rules_of(&admin, name).await? };
                let added: Vec<String> = rules.iter().filter(|rule| !allowed.contains(rule)).cloned().collect();
                allowed.extend(added);
                admin.change_access(name, &allowed).await?;
                match format {
                    Format::Json => out.json(&json!({ "name": name, "rules": allowed }))?,
                    Format::Text => out.line(&format!("{name} now has: {}", allowed.join(" ")))?,
                }
            }
            Command::Revoke { name } => {
                if !admin.revoke_access(name).await? {
                    return Err(unknown(name));
                }
                match format {
                    Format::Json => out.json(&json!({ "revoked": name }))?,
                    Format::Text => out.line(&format!("revoked {name}"))?,
                }
            }
        }
        out.flush()
    }))
}

fn print_kafka_settings(file: &Path, library: &str) -> Result<(), Failure> {
    let Credentials { name, token, .. } = Credentials::load(file).map_err(Failure::usage)?;
    let file = std::path::absolute(file).unwrap_or_else(|_| file.into());
    let file = file.display();
    let token = token.as_str();

    let text = match library {
        "java" => format!(
            "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\n\
             sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username=\"{name}\" password=\"{token}\";\n\
             ssl.truststore.type=PEM\nssl.truststore.location={file}\n"
        ),
        "python" => format!(
            "security_protocol=\"SASL_SSL\",\nsasl_mechanism=\"PLAIN\",\nsasl_plain_username=\"{name}\",\n\
             sasl_plain_password=\"{token}\",\nssl_cafile=\"{file}\",\n"
        ),
        _ => format!(
            "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.username={name}\nsasl.password={token}\nssl.ca.location={file}\n"
        ),
    };
    print_secret(&text).map_err(|error| Failure::refused(format!("cannot write to standard output: {error}")))
}

impl NewAccess {
    async fn create(&self, admin: &Admin, only_token: bool) -> Result<(), Failure> {
        let rules: Vec<String> = self.role.iter().chain(&self.allow).cloned().collect();
        let created = admin.create_access(&self.name, &rules, self.issue.valid).await?;
        let Err(why) = self.issue.write(&created, only_token) else { return Ok(()) };

        // Nobody has received the token, so the credentials would only block the name.
        Err(Failure::refused(match admin.revoke_access(&self.name).await {
            Ok(_) => format!("{why}. The credentials were revoked again"),
            Err(_) => format!("{why}. Free the name with `corduroy access revoke {}`", self.name),
        }))
    }
}

impl Issue {
    /// Checks that the output file can be created, before the old credentials are given up.
    fn check_output(&self) -> Result<(), Failure> {
        let Some(file) = self.output.as_ref().filter(|file| !file.exists()) else { return Ok(()) };
        let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(".".as_ref());
        let unwritable =
            |error| Failure::refused(format!("cannot write {}: {error}. Nothing was changed", file.display()));
        tempfile::tempfile_in(dir).map(drop).map_err(unwritable)
    }

    fn write(&self, credentials: &Credentials, only_token: bool) -> Result<(), Failure> {
        let text = if only_token { format!("{}\n", credentials.token.as_str()).into() } else { credentials.to_text() };
        match &self.output {
            Some(file) => save_secret(file, &text, true)
                .map_err(|error| Failure::refused(format!("cannot write {}: {error}", file.display()))),
            None => print_secret(&text)
                .map_err(|error| Failure::refused(format!("cannot write to standard output: {error}"))),
        }
    }
}

/// Makes standard output private if it is a file: a shell creates the file of `> FILE` readable for other users.
fn print_secret(text: &str) -> io::Result<()> {
    let mut stdout = io::stdout();
    if FileType::from_raw_mode(fstat(&stdout)?.st_mode) == FileType::RegularFile {
        fchmod(&stdout, Mode::RUSR | Mode::WUSR)?;
    }
    stdout.write_all(text.as_bytes())?;
    stdout.flush()
}

async fn rules_of(admin: &Admin, name: &str) -> Result<Vec<String>, Failure> {
    let all = admin.list_access().await;
    if let Err(Error::NotAllowed(_) | Error::NotSignedIn(_)) = all {
        // Send the change anyway, so that the audit log records the attempt with this name. It cannot succeed, because nodes refuse
        // an empty list of rules.
        let _ = admin.change_access(name, &[]).await;
    }

    let found = all?.into_iter().find(|access| access.name == name);
    found.map(|access| access.rules).ok_or_else(|| unknown(name))
}

fn unknown(name: &str) -> Failure {
    Failure::refused(format!("there are no credentials for {name:?}: `corduroy access list` lists the names"))
}

fn access_json(access: &AccessInfo) -> Value {
    json!({
        "name": access.name, "rules": access.rules, "created": rfc3339(access.created),
        "expires": access.expires.map(rfc3339), "overlapEnds": access.overlap_ends.map(rfc3339),
    })
}

fn row(access: &AccessInfo) -> Vec<String> {
    let overlap = access.overlap_ends.map(|end| format!("; old credentials: {}", rfc3339(end)));
    let expires = access.expires.map_or("never".into(), rfc3339) + &overlap.unwrap_or_default();
    vec![access.name.clone(), access.rules.join(" "), rfc3339(access.created), expires]
}
