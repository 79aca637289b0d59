//! Tokens for the development broker, and an OAuth 2.0 server that issues them.

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use serde_json::json;
use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

pub const CLIENT_SECRET: &str = "s3cret+of/client";
pub const SCOPE: &str = "kafka read";

/// A token that expires so many seconds from now. The development broker asks for no signature.
pub fn create_token(seconds: i64) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs().cast_signed();
    let claims = json!({ "sub": "atoll", "iat": now - 7_200, "exp": now + seconds });
    let [header, claims] =
        [json!({ "alg": "none" }), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    format!("{header}.{claims}.")
}

/// Issues tokens to the client `atoll`, and asks it to renew them soon.
pub struct TokenServer {
    pub url: String,
    issued: Arc<AtomicUsize>,
}

impl TokenServer {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/token", listener.local_addr().unwrap());
        let server = Self { url, issued: Arc::default() };
        let issued = Arc::clone(&server.issued);
        thread::spawn(move || {
            for connection in listener.incoming() {
                // The client may have given up.
                let _ = answer(connection.unwrap(), &issued);
            }
        });
        server
    }

    pub fn issued_count(&self) -> usize {
        self.issued.load(Ordering::Relaxed)
    }
}

fn answer(mut connection: TcpStream, issued: &AtomicUsize) -> io::Result<()> {
    let mut request = BufReader::new(&connection);
    let head: Vec<_> = request
        .by_ref()
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();
    let header = |name| head.iter().find_map(|line| line.strip_prefix(name));
    let mut body = vec![0; header("content-length: ").map_or(0, |text| text.parse().unwrap())];
    request.read_exact(&mut body)?;
    let login = STANDARD.encode("atoll:s3cret%2Bof%2Fclient");
    let is_valid = header("authorization: Basic ") == Some(login.as_str())
        && body == b"grant_type=client_credentials&scope=kafka%20read";
    let (status, response) = if is_valid {
        issued.fetch_add(1, Ordering::Relaxed);
        ("200 OK", json!({ "access_token": create_token(3_600), "expires_in": 2 }))
    } else {
        ("401 Unauthorized", json!({ "error": "invalid_client" }))
    };
    write!(connection, "HTTP/1.1 {status}\r\nconnection: close\r\n\r\n{response}")
}
