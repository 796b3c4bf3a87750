//! A minimal HTTP/1.1 client that exposes the exact bytes of requests and responses.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

use serde_json::Value;

/// Default timeout of a request.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl Answer {
    /// Returns the value of the first header with this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns the body after decoding its `Content-Encoding`.
    ///
    /// # Errors
    ///
    /// Fails if the body is not valid in that encoding.
    pub fn decoded(&self) -> io::Result<Vec<u8>> {
        let mut decoder: Box<dyn Read + '_> = match self.header("content-encoding") {
            _ if self.body.is_empty() => return Ok(Vec::new()),
            Some("gzip") => Box::new(flate2::read::GzDecoder::new(&self.body[..])),
            Some("br") => Box::new(brotli::Decompressor::new(&self.body[..], 4096)),
            Some("zstd") => Box::new(zstd::stream::read::Decoder::new(&self.body[..])?),
            _ => return Ok(self.body.clone()),
        };
        let mut body = Vec::new();
        decoder.read_to_end(&mut body)?;
        Ok(body)
    }

    /// Returns the body as JSON, or null if it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

/// Sends a request on an open connection, and reads the response.
///
/// # Errors
///
/// Fails if the connection fails or times out, or if the response is malformed.
pub fn exchange<S: Read + Write>(
    stream: &mut BufReader<S>,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<Answer> {
    let mut head = format!("{method} {target} HTTP/1.1\r\n");
    if !body.is_empty() {
        head.push_str(&format!("content-length: {}\r\n", body.len()));
    }
    if !headers
        .iter()
        .any(|(name, _)| name.eq_ignore_ascii_case("host"))
    {
        head.push_str("host: localhost\r\n");
    }
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    head.push_str("\r\n");
    stream
        .get_mut()
        .write_all(&[head.as_bytes(), body].concat())?;

    let mut line = String::new();
    if stream.read_line(&mut line)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }

    let status = line
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok());
    let mut answer = Answer {
        status: status.ok_or_else(|| invalid(&format!("no status in {line:?}")))?,
        headers: Vec::new(),
        body: Vec::new(),
    };
    loop {
        line.clear();
        stream.read_line(&mut line)?;
        let line = line.trim_end();
        if line.is_empty() {
            break;
        }
        let (name, value) = line
            .split_once(':')
            .ok_or_else(|| invalid("a header without a colon"))?;
        answer
            .headers
            .push((name.to_ascii_lowercase(), value.trim().to_owned()));
    }

    if method == "HEAD" || matches!(answer.status, 204 | 304) {
        return Ok(answer);
    }
    if let Some(length) = answer.header("content-length") {
        let length: usize = length
            .parse()
            .map_err(|_| invalid("a bad Content-Length"))?;
        answer.body.resize(length, 0);
        stream
            .read_exact(&mut answer.body)
            .map_err(|_| invalid("an incomplete response"))?;
    } else if answer.header("transfer-encoding").is_some() {
        answer.body = chunks(stream)?;
    }
    Ok(answer)
}

/// Reads a chunked body without trailers.
fn chunks<S: Read>(stream: &mut BufReader<S>) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let mut line = String::new();
        stream.read_line(&mut line)?;
        let length =
            usize::from_str_radix(line.trim_end(), 16).map_err(|_| invalid("a bad chunk"))?;
        let mut chunk = vec![0; length + 2];
        stream
            .read_exact(&mut chunk)
            .map_err(|_| invalid("an incomplete response"))?;
        if length == 0 {
            return Ok(body);
        }
        body.extend_from_slice(&chunk[..length]);
    }
}

/// Connects to a proxy.
///
/// # Errors
///
/// Fails if the connection is refused or times out.
pub fn connect(proxy: SocketAddr) -> io::Result<BufReader<TcpStream>> {
    connect_within(TIMEOUT, proxy)
}

fn connect_within(timeout: Duration, proxy: SocketAddr) -> io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect_timeout(&proxy, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_nodelay(true)?;
    Ok(BufReader::new(stream))
}

/// Sends a GET request to a proxy on a new connection.
///
/// # Errors
///
/// Fails if the connection fails or times out, or if the response is malformed.
pub fn get(proxy: SocketAddr, target: &str, headers: &[(&str, &str)]) -> io::Result<Answer> {
    exchange(&mut connect(proxy)?, "GET", target, headers, b"")
}

/// Like [`get`], with another timeout.
///
/// # Errors
///
/// Fails if the connection fails or times out, or if the response is malformed.
pub fn get_within(
    timeout: Duration,
    proxy: SocketAddr,
    target: &str,
    headers: &[(&str, &str)],
) -> io::Result<Answer> {
    exchange(
        &mut connect_within(timeout, proxy)?,
        "GET",
        target,
        headers,
        b"",
    )
}

/// Sends a GET request on `connection`. Connects first if there is no connection, and keeps it
/// unless the response closes it.
///
/// # Errors
///
/// Fails if the connection fails or times out, or if the response is malformed.
pub fn get_on(
    connection: &mut Option<BufReader<TcpStream>>,
    proxy: SocketAddr,
    target: &str,
) -> io::Result<Answer> {
    let mut stream = match connection.take() {
        Some(stream) => stream,
        None => connect(proxy)?,
    };
    let answer = exchange(&mut stream, "GET", target, &[], b"")?;
    if answer
        .header("connection")
        .is_none_or(|value| !value.eq_ignore_ascii_case("close"))
    {
        *connection = Some(stream);
    }
    Ok(answer)
}

/// Sends a request to the admin socket of a node.
///
/// # Errors
///
/// Fails if the connection fails or times out, or if the response is malformed.
pub fn local(
    socket: &Path,
    timeout: Duration,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    body: &Value,
) -> io::Result<Answer> {
    let stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(timeout))?;
    let body = if body.is_null() {
        Vec::new()
    } else {
        body.to_string().into_bytes()
    };
    exchange(&mut BufReader::new(stream), method, target, headers, &body)
}
