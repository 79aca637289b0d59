//! An HTTP proxy in front of an S3 server, which stops single requests and imitates faulty stores.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

/// What the proxy does to requests. Patterns match if the request's first line has all of their parts.
#[derive(Debug, Clone, Copy, Default)]
pub enum StoreFault {
    #[default]
    None,
    /// The server never gets the request, and its sender no response.
    HoldRequest(&'static [&'static str]),
    /// The server executes the request, but its sender gets no response.
    HoldResponse(&'static [&'static str]),
    /// Each upload is refused, as by Ceph when a bucket has reached its quota.
    Full,
    /// A put-if-absent of an existing object seems to succeed.
    IgnorePutIfAbsent,
    /// The next upload is refused, as by S3 during a concurrent write of the same object.
    ConflictOnce,
}

#[derive(Default)]
struct ProxyState {
    fault: Mutex<StoreFault>,
    has_held: AtomicBool,
    is_stopped: AtomicBool,
}

/// Listens on a loopback port until it is dropped.
pub struct ObjectStoreProxy {
    port: u16,
    state: Arc<ProxyState>,
}

impl ObjectStoreProxy {
    pub fn start(server_port: u16) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let proxy = Self { port: listener.local_addr().unwrap().port(), state: Arc::default() };
        let state = Arc::clone(&proxy.state);
        thread::spawn(move || {
            let clients = listener.incoming().flatten();
            for client in clients.take_while(|_| !state.is_stopped.load(Ordering::SeqCst)) {
                let state = Arc::clone(&state);
                thread::spawn(move || serve(&client, server_port, &state));
            }
        });
        proxy
    }

    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    pub fn set_fault(&self, fault: StoreFault) {
        *self.state.fault.lock().unwrap() = fault;
        self.state.has_held.store(false, Ordering::SeqCst);
    }

    /// Whether the present fault has held a request or a response.
    pub fn has_held(&self) -> bool {
        self.state.has_held.load(Ordering::SeqCst)
    }
}

impl Drop for ObjectStoreProxy {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::SeqCst);
        drop(TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)));
    }
}

/// Serves one request, and closes the connection.
fn serve(mut client: &TcpStream, server_port: u16, state: &ProxyState) -> io::Result<()> {
    let (first_line, request) = read_request(client)?;
    let forward = || {
        let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, server_port))?;
        server.write_all(&request)?;
        let mut response = Vec::new();
        server.read_to_end(&mut response).map(|_| response)
    };
    let hold = |mut client: &TcpStream| {
        state.has_held.store(true, Ordering::SeqCst);
        io::copy(&mut client, &mut io::sink()).map(drop)
    };
    let matches = |pattern: &[&str]| pattern.iter().all(|part| first_line.contains(part));
    let fault = *state.fault.lock().unwrap();
    let response = match fault {
        StoreFault::HoldRequest(pattern) if matches(pattern) => return hold(client),
        StoreFault::HoldResponse(pattern) if matches(pattern) => {
            return forward().and_then(|_| hold(client));
        }
        StoreFault::Full if first_line.starts_with("PUT") => {
            new_response("403 Forbidden", "<Error><Code>QuotaExceeded</Code></Error>")
        }
        StoreFault::ConflictOnce if first_line.starts_with("PUT") => {
            *state.fault.lock().unwrap() = StoreFault::None;
            new_response("409 Conflict", "<Error><Code>ConditionalRequestConflict</Code></Error>")
        }
        StoreFault::IgnorePutIfAbsent => match forward()? {
            refusal if refusal.starts_with(b"HTTP/1.1 412") => new_response("200 OK", ""),
            response => response,
        },
        StoreFault::None
        | StoreFault::HoldRequest(_)
        | StoreFault::HoldResponse(_)
        | StoreFault::ConflictOnce
        | StoreFault::Full => forward()?,
    };
    client.write_all(&response)
}

/// Returns the first line of a request, and all of it with the demand to close the connection afterwards.
fn read_request(client: &TcpStream) -> io::Result<(String, Vec<u8>)> {
    let mut reader = BufReader::new(client);
    let lines =
        (&mut reader).lines().take_while(|line| line.as_ref().is_ok_and(|line| !line.is_empty()));
    let lines: Vec<String> = lines.collect::<io::Result<_>>()?;
    let length = lines.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut request = format!("{}\r\nconnection: close\r\n\r\n", lines.join("\r\n")).into_bytes();
    reader.take(length.unwrap_or(0)).read_to_end(&mut request)?;
    Ok((lines.into_iter().next().ok_or(io::ErrorKind::UnexpectedEof)?, request))
}

fn new_response(status: &str, body: &str) -> Vec<u8> {
    let headers = format!("etag: \"0\"\r\nconnection: close\r\ncontent-length: {}", body.len());
    format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").into_bytes()
}
