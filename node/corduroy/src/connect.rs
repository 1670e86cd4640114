//! Flags that say how to connect to the cluster, and a check that their ports are the right ones.
use crate::{
    commands::up,
    exit::{self, Failure},
    http_client::{HttpClient, is_loopback, parse_address},
};
use corduroy_client::{Admin, Client, Credentials};
use corduroy_runtime::config::{ADMIN_PORT, GRPC_PORT, HTTP_PORT, parse_duration};
use corduroy_tls::{Addresses, ClusterKey, KeyError};
use futures::future::join_all;
use std::{
    env,
    ops::AsyncFnOnce,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{sleep, timeout},
};

/// Time after which the ports of a request without a response are checked.
const CHECK_AFTER: Duration = Duration::from_millis(100);
/// As [`CHECK_AFTER`], for a request with TLS. An encrypted port sees the check as a failed handshake, so it must be rare.
const TLS_CHECK_AFTER: Duration = Duration::from_secs(2);
/// Time for the check. A node that hangs does not respond to it.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

// Connection to the gRPC ports. No doc comment: clap would print it as the description of commands with these flags.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct GrpcArgs {
    /// gRPC addresses of nodes. One reachable node is enough. Default: those of the credentials, or of `corduroy up` in this directory, or ports 7001 to 7003 of this machine.
    #[arg(
        long,
        help_heading = "Connection",
        global = true,
        visible_alias = "server",
        value_name = "ADDR,...",
        value_delimiter = ',',
        env = "CORDUROY_GRPC",
        value_parser = parse_address
    )]
    grpc: Vec<String>,
    #[command(flatten)]
    credentials: CredentialsArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

// Connection to the admin ports. No doc comment, as above.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AdminArgs {
    /// Admin addresses of nodes. One reachable node is enough. Default: those of the credentials, or of `corduroy up` in this directory, or ports 7201 to 7203 of this machine.
    #[arg(
        long,
        help_heading = "Connection",
        global = true,
        value_name = "ADDR,...",
        value_delimiter = ',',
        env = "CORDUROY_ADMIN",
        value_parser = parse_address
    )]
    admin: Vec<String>,
    #[command(flatten)]
    credentials: CredentialsArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

// How to sign in. No doc comment, as above.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CredentialsArgs {
    /// Credentials file from `corduroy access new`, or `none`. Default: those of `corduroy up` in this directory, or else ~/.config/corduroy/me.cred.
    #[arg(long, help_heading = "Connection", global = true, value_name = "FILE", env = "CORDUROY_CREDENTIALS")]
    credentials: Option<PathBuf>,
    /// Cluster key file, to connect as an administrator without credentials. Default, if there are none: CORDUROY_CLUSTER_KEY.
    #[arg(long, help_heading = "Connection", global = true, value_name = "FILE")]
    cluster_key: Option<PathBuf>,
}

#[derive(Clone, Debug, clap::Args)]
struct TimeoutArgs {
    /// Maximum time for one request, including retries.
    #[arg(
        long,
        help_heading = "Connection",
        global = true,
        value_name = "TIME",
        env = "CORDUROY_TIMEOUT",
        default_value = "15s",
        value_parser = parse_duration
    )]
    timeout: Duration,
}

impl GrpcArgs {
    /// Connects to the cluster.
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        let credentials = self.credentials.load()?;
        let grpc = addresses(&self.grpc, credentials.as_ref(), |known| &known.grpc, GRPC_PORT);

        let mut builder = Client::builder().name(corduroy_runtime::program::name()).timeout(self.timeout.timeout);
        let mut needed = Protocol::Grpc;
        if let Some(credentials) = credentials {
            builder = builder.credentials(credentials);
            needed = Protocol::Tls;
        }
        let builder = builder.endpoints(grpc.clone());

        with_port_check(&grpc, needed, async { Ok(builder.connect().await?) }).await
    }
}

impl AdminArgs {
    /// Runs a command with a client for the admin ports.
    pub(crate) async fn run(&self, command: impl AsyncFnOnce(Admin) -> Result<(), Failure>) -> Result<(), Failure> {
        let credentials = self.credentials.load()?;
        let nodes = addresses(&self.admin, credentials.as_ref(), |known| &known.admin, ADMIN_PORT);
        let (admin, needed) = match credentials {
            None => (Admin::new(nodes.clone(), self.timeout.timeout)?, Protocol::Grpc),
            Some(mut credentials) => {
                credentials.addresses.admin.clone_from(&nodes);
                (Admin::with_credentials(credentials, self.timeout.timeout)?, Protocol::Tls)
            }
        };
        with_port_check(&nodes, needed, command(admin)).await
    }

    /// Runs a command with the same credentials, and a client for the HTTP port of one node.
    pub(crate) async fn run_http(
        &self,
        address: &str,
        command: impl AsyncFnOnce(HttpClient) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.credentials.run_http(&[address.to_owned()], command).await
    }

    /// Maximum time for one request.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.timeout
    }
}

impl CredentialsArgs {
    /// Loads the credentials. `None`: there are none, so the command connects without TLS and does not sign in.
    fn load(&self) -> Result<Option<Credentials>, Failure> {
        let has_other = self.credentials.is_some() || default_credentials().is_some() || Path::new(up::DIR).exists();
        let of_node =
            env::var_os("CORDUROY_CLUSTER_KEY").filter(|file| !has_other && !file.is_empty()).map(PathBuf::from);
        if let Some(file) = self.cluster_key.as_ref().or(of_node.as_ref()) {
            let key = ClusterKey::load(file).map_err(invalid)?;
            return Ok(Some(key.credentials(Addresses::default())));
        }

        let file = match &self.credentials {
            Some(file) => Some(file.clone()).filter(|file| file != Path::new("none")),
            None => default_credentials(),
        };
        file.map(|file| Credentials::load(&file).map_err(invalid)).transpose()
    }

    /// Runs a command with a client for the HTTP ports. `http`: their addresses, if they were given.
    pub(crate) async fn run_http(
        &self,
        http: &[String],
        command: impl AsyncFnOnce(HttpClient) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let credentials = self.load()?;
        let nodes = addresses(http, credentials.as_ref(), |known| &known.http, HTTP_PORT);
        let (client, needed) = match credentials {
            None => (HttpClient::new(nodes.clone()), Protocol::Http),
            Some(credentials) => {
                let encrypted = !may_use_plaintext(&nodes, &credentials).await;
                let client = HttpClient::with_credentials(nodes.clone(), &credentials, encrypted).map_err(invalid)?;
                (client, if encrypted { Protocol::Tls } else { Protocol::Http })
            }
        };
        with_port_check(&nodes, needed, command(client)).await
    }
}

fn invalid(error: KeyError) -> Failure {
    Failure::usage(error)
}

/// The credentials file that commands in the current directory use by default.
pub(crate) fn default_credentials() -> Option<PathBuf> {
    default_file(Path::new(""), env::home_dir().as_deref())
}

/// The default credentials file for commands in `dir`: that of `corduroy up` there, or else the one in `home`. `None` if `corduroy up`
/// has a cluster without security in `dir`, because the file in `home` is then for another cluster.
fn default_file(dir: &Path, home: Option<&Path>) -> Option<PathBuf> {
    let up = dir.join(up::DIR);
    let own = up.join("me.cred");
    if own.exists() {
        return Some(own);
    }
    let file = home.filter(|_| !up.join("cluster.toml").exists())?.join(".config/corduroy/me.cred");
    file.exists().then_some(file)
}

/// The addresses to connect to. In order of precedence: those that were given, those of the credentials, those of `corduroy up` in this
/// directory, and the default ports of this machine. By default, node N of `corduroy up` has port `base + N`, and a node with a
/// cluster key has port `base`.
fn addresses(
    given: &[String],
    credentials: Option<&Credentials>,
    of: fn(&Addresses) -> &[String],
    base: u16,
) -> Vec<String> {
    let known = credentials.map_or(&[][..], |credentials| of(&credentials.addresses));
    match (given, known) {
        ([], []) if let Some(here) = up::addresses_in(Path::new(up::DIR)) => of(&here).to_vec(),
        ([], []) => {
            let first = if credentials.is_some() { base } else { base + 1 };
            (first..=base + 3).map(|port| format!("127.0.0.1:{port}")).collect()
        }
        ([], known) => known.to_vec(),
        (given, _) => given.to_vec(),
    }
}

/// Whether a token can be sent to these HTTP ports in plaintext. They must be unencrypted ports of this machine, and the
/// credentials must name them: any user of this machine could answer at other ports, and would learn the token. At the
/// named ports that is still possible while a node is down (`SECURITY.md`).
async fn may_use_plaintext(nodes: &[String], credentials: &Credentials) -> bool {
    let is_known = |node: &String| is_loopback(node) && credentials.addresses.http.contains(node);
    nodes.iter().all(is_known) && protocols(nodes).await.first().is_some_and(|(_, found)| *found == Protocol::Http)
}

/// The protocol of a port. For an encrypted port, the protocol inside TLS is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Http,
    Grpc,
    Tls,
}

/// Runs a request to these addresses. If it fails or takes long, checks the protocol of the ports: a client at a port
/// of the other kind retries until its timeout, and its error does not name the cause.
async fn with_port_check<T>(
    addresses: &[String],
    needed: Protocol,
    request: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let uses_tls = needed == Protocol::Tls;
    let late_check = async {
        sleep(if uses_tls { TLS_CHECK_AFTER } else { CHECK_AFTER }).await;
        wrong_port(addresses, needed).await
    };

    tokio::select! {
        outcome = request => match outcome {
            // A node that was reached with TLS has the right port.
            Err(failure) if !uses_tls || failure.code() == exit::UNREACHABLE => {
                Err(wrong_port(addresses, needed).await.unwrap_or(failure))
            }
            outcome => outcome,
        },
        Some(failure) = late_check => Err(failure),
    }
}

/// The error for ports with another protocol than the needed one. `None`: some port has it, or none responds.
async fn wrong_port(addresses: &[String], needed: Protocol) -> Option<Failure> {
    let responding = protocols(addresses).await;
    let (address, found) = responding.first()?;
    if responding.iter().any(|(_, protocol)| *protocol == needed) {
        return None;
    }

    Some(Failure::usage(match (needed, found) {
        (_, Protocol::Tls) => format!(
            "{address} is encrypted: give --credentials FILE, which `corduroy access new` creates, or --cluster-key FILE"
        ),
        (Protocol::Tls, _) => format!(
            "{address} is not encrypted: give --credentials none if that cluster has no security, or else a credentials \
             file that has {}. A cluster key works only with encrypted ports",
            addresses.join(" and ")
        ),
        (Protocol::Http, _) => format!("{address} is a gRPC port: give --http an HTTP address, such as 127.0.0.1:8001"),
        (Protocol::Grpc, _) => format!(
            "{address} is an HTTP port: give --grpc an address such as 127.0.0.1:7001, or --admin one such as \
             127.0.0.1:7201"
        ),
    }))
}

/// The addresses that respond, with their protocols.
async fn protocols(addresses: &[String]) -> Vec<(&String, Protocol)> {
    let checks = addresses.iter().map(|address| timeout(CHECK_TIMEOUT, protocol_of(address)));
    let found = join_all(checks).await.into_iter().map(|found| found.ok().flatten());
    addresses.iter().zip(found).filter_map(|(address, found)| Some((address, found?))).collect()
}

/// Sends an HTTP/1 request. A gRPC port responds with an HTTP/2 frame of type 4 (SETTINGS), an encrypted one with a TLS
/// alert (type 21, version 3), and the HTTP port of a node with the header `corduroy-node`. `None`: another response,
/// such as that of a proxy, which may know several protocols.
async fn protocol_of(address: &str) -> Option<Protocol> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(b"GET /livez HTTP/1.0\r\n\r\n").await.ok()?;

    let mut response = [0; 1024];
    let length = stream.read(&mut response).await.ok()?;
    match &response[..length] {
        [21, 3, ..] => Some(Protocol::Tls),
        [_, _, _, 4, ..] => Some(Protocol::Grpc),
        response => String::from_utf8_lossy(response).contains("\r\ncorduroy-node: ").then_some(Protocol::Http),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_tls::NodeTls;
    use std::fs;
    use tokio::net::TcpListener;

    #[test]
    fn credentials_of_the_directory_hide_those_of_the_user() {
        let dir = tempfile::tempdir().expect("a directory");
        let home = tempfile::tempdir().expect("a directory");
        let create = |file: PathBuf| {
            fs::create_dir_all(file.parent().expect("it has a folder")).expect("created");
            fs::write(&file, "").expect("written");
            Some(file)
        };
        let found = || default_file(dir.path(), Some(home.path()));
        assert_eq!(found(), None);
        let of_user = create(home.path().join(".config/corduroy/me.cred"));
        assert_eq!((found(), default_file(dir.path(), None)), (of_user, None));
        create(dir.path().join(".corduroy/cluster.toml"));
        assert_eq!(found(), None, "the cluster in this directory is open");
        let own = create(dir.path().join(".corduroy/me.cred"));
        assert_eq!(found(), own);
    }

    #[test]
    fn addresses_are_from_flags_credentials_or_default_ports() {
        let key = ClusterKey::generate([7; 16]);
        let find = |given: &[String], credentials: Option<&Credentials>| {
            addresses(given, credentials, |known| &known.grpc, 7000).join(" ")
        };
        let flag = ["a:1".to_owned()];
        let grpc = vec!["b:2".to_owned()];
        let known = key.credentials(Addresses { grpc, ..Addresses::default() });
        assert_eq!(find(&flag, Some(&known)), "a:1");
        assert_eq!(find(&[], Some(&known)), "b:2");
        assert_eq!(find(&[], None), "127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003");
        let unknown = key.credentials(Addresses::default());
        assert!(find(&[], Some(&unknown)).starts_with("127.0.0.1:7000 127.0.0.1:7001 "));
    }

    #[tokio::test]
    async fn token_is_sent_in_plaintext_only_to_ports_that_its_credentials_name() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let http = vec![listener.local_addr().expect("bound").to_string()];
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await?;
            assert!(stream.read(&mut [0; 1024]).await? > 0);
            stream.write_all(b"HTTP/1.0 200 OK\r\ncorduroy-node: 1\r\n\r\n").await
        });
        let key = ClusterKey::generate([7; 16]);
        let known = key.credentials(Addresses { http: http.clone(), ..Addresses::default() });
        assert!(may_use_plaintext(&http, &known).await);
        assert!(!may_use_plaintext(&http, &key.credentials(Addresses::default())).await);
    }

    #[tokio::test]
    async fn encrypted_port_is_recognized() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let tls = NodeTls::new(&ClusterKey::generate([7; 16]), 1, &[]).expect("a valid key");
        let accepted = tokio::spawn(async move {
            let (stream, _) = listener.accept().await.expect("a connection");
            tls.accept_client(stream, corduroy_tls::Protocol::Http1).await.is_ok()
        });
        assert_eq!(protocol_of(&address).await, Some(Protocol::Tls));
        assert!(!accepted.await.expect("no panic"));
    }
}
