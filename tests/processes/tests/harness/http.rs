//! A minimal blocking HTTP client, for tests without a runtime.
use super::TEST_TIMEOUT;
use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

/// Sends a GET request to a port of this machine. Returns the status and the body.
///
/// # Errors
/// As [`request`].
pub fn get(port: u16, path: &str) -> Result<(u16, String), String> {
    request(port, &format!("GET {path}"), &[], "")
}

/// Sends a request, such as `POST /orders`, to a port of this machine. Each header is a line. Returns the status and the body.
///
/// # Errors
/// The error of the connection, as text; or that the response is not HTTP.
pub fn request(port: u16, line: &str, headers: &[&str], body: &str) -> Result<(u16, String), String> {
    let mut answer = Vec::new();
    let read = send(port, line, headers, body).and_then(|mut stream| stream.read_to_end(&mut answer));
    read.map_err(|error| error.to_string())?;

    let answer = String::from_utf8_lossy(&answer).into_owned();
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
    let status = status.ok_or_else(|| format!("not an HTTP response: {answer:?}"))?;
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok((status, body.to_owned()))
}

/// Whether the response to a GET request begins within this time.
pub fn answers_within(port: u16, path: &str, limit: Duration) -> bool {
    let mut stream = send(port, &format!("GET {path}"), &[], "").expect("the node listens");
    stream.set_read_timeout(Some(limit)).expect("the limit is not zero");
    stream.read_exact(&mut [0]).is_ok()
}

/// The lines of an endless response, with those of its head.
pub fn stream(port: u16, path: &str, headers: &[&str]) -> impl Iterator<Item = String> + use<> {
    let stream = send(port, &format!("GET {path}"), headers, "").expect("the node listens");
    BufReader::new(stream).lines().map(|line| line.expect("the stream goes on"))
}

fn send(port: u16, line: &str, headers: &[&str], body: &str) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(TEST_TIMEOUT))?;

    let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
    let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n", body.len());
    stream.write_all(format!("{head}{headers}\r\n{body}").as_bytes())?;
    Ok(stream)
}
