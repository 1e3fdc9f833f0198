//! The callers of statements in the access matrix.

use super::http::HttpClient;
use super::statements::Need::{self, Grants, Login, Nothing, Superuser};
use super::statements::{OBJECTS, entries};
use super::{SECRET, logged_in, succeed};
use dunlin_frontend::native::NativeServices;
use dunlin_frontend::text::TextSession;
use dunlin_frontend::{ClientListener, Protocol};
use dunlin_node::Node;
use dunlin_types::ErrorCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

/// Runs every statement anonymously, and as `plain` (no grants), `granted` (the grants), `member` (a member of `team`,
/// which has the grants) and `root` (a superuser).
pub async fn check_callers(node: &Node, admin: &mut TextSession) {
    for role in ["plain", "granted", "member", "root"] {
        let options = format!("LOGIN = true AND SUPERUSER = {} AND PASSWORD = '{SECRET}'", role == "root");
        succeed(admin, &format!("CREATE ROLE {role} WITH {options}")).await;
    }
    for statement in ["CREATE ROLE team", "GRANT team TO member"] {
        succeed(admin, statement).await;
    }
    for keyspace in ["of_granted", "of_team", "of_root"] {
        for object in OBJECTS {
            succeed(admin, &object.replace('$', keyspace)).await;
        }
    }
    let (mut plain, mut root) = (logged_in(node, "plain").await, logged_in(node, "root").await);
    let mut grantees =
        [("granted", logged_in(node, "granted").await), ("team", logged_in(node, "member").await)];
    let (_stop, draining) = watch::channel(false);
    let mut native = connect_natively(node, "plain", draining).await;
    let mut http = HttpClient::new(node);
    for (template, need) in entries() {
        let statement = template.replace('$', "of_root");
        let anonymous = node.session().execute(&statement).await;
        assert_eq!(anonymous.code(), (need != Nothing).then_some(ErrorCode::Unauthenticated), "{statement}");
        http.check_statement(None, &statement, 401).await;
        match need {
            // These change the session.
            Nothing => continue,
            Login => succeed(&mut plain, &statement).await,
            Grants(_) | Superuser => {
                check_denied(&mut plain, &statement).await;
                check_denied_natively(&mut native, &statement).await;
                http.check_statement(Some("plain"), &statement, 403).await;
            }
        }
        for (grantee, session) in &mut grantees {
            check_grants(admin, grantee, session, &template, need).await;
        }
        succeed(&mut root, &statement).await;
    }
}

/// Checks that `session` can run a statement once `grantee` has all that it needs, but not with any grant missing.
async fn check_grants(
    admin: &mut TextSession,
    grantee: &str,
    session: &mut TextSession,
    template: &str,
    need: Need,
) {
    let expand = |text: &str| text.replace('$', &format!("of_{grantee}"));
    let statement = expand(template);
    let grants: Vec<String> = match need {
        Superuser => return check_denied(session, &statement).await,
        Grants(list) => list.split(", ").map(expand).collect(),
        Nothing | Login => Vec::new(),
    };
    for grant in &grants {
        check_denied(session, &statement).await;
        succeed(admin, &format!("GRANT {grant} TO {grantee}")).await;
    }
    // The loop above has tried the statement without the last one.
    for grant in grants.iter().rev().skip(1) {
        succeed(admin, &format!("REVOKE {grant} FROM {grantee}")).await;
        check_denied(session, &statement).await;
        succeed(admin, &format!("GRANT {grant} TO {grantee}")).await;
    }
    succeed(session, &statement).await;
    for grant in &grants {
        // This fails if the statement has dropped the resource, and with it the grant.
        admin.execute(&format!("REVOKE {grant} FROM {grantee}")).await;
    }
}

async fn check_denied(session: &mut TextSession, statement: &str) {
    let reply = session.execute(statement).await;
    assert_eq!(reply.code(), Some(ErrorCode::Unauthorized), "{statement}: {reply:?}");
}

/// Opens a port of the native protocol, and logs in there.
async fn connect_natively(node: &Node, role: &str, draining: watch::Receiver<bool>) -> TcpStream {
    let (workers, protocol) =
        (vec![node.main().clients.clone()], Protocol::Native(Arc::<NativeServices>::default()));
    let listener = ClientListener::bind(([127, 0, 0, 1], 0).into(), workers, protocol, None).unwrap();
    let mut stream = TcpStream::connect(listener.local_addr()).await.unwrap();
    tokio::spawn(listener.serve(draining, Duration::ZERO));
    assert_eq!(
        exchange(&mut stream, 0x01, b"\0\x01\0\x0bCQL_VERSION\0\x053.4.5").await.0,
        0x03,
        "AUTHENTICATE"
    );
    let credentials = with_length(format!("\0{role}\0{SECRET}").as_bytes());
    assert_eq!(exchange(&mut stream, 0x0f, &credentials).await.0, 0x10, "AUTH_SUCCESS");
    stream
}

async fn check_denied_natively(stream: &mut TcpStream, statement: &str) {
    let query = [with_length(statement.as_bytes()), vec![0, 1, 0]].concat();
    let (opcode, body) = exchange(stream, 0x07, &query).await;
    let is_text_only = ["WATCH", "EXPLAIN"].iter().any(|keyword| statement.starts_with(keyword));
    let is_denied = opcode == 0x00 && (is_text_only || body.starts_with(&[0, 0, 0x21, 0]));
    assert!(is_denied, "{statement}: {}", String::from_utf8_lossy(&body));
}

/// Sends a frame of version 4, and returns the opcode and the body of the response.
async fn exchange(stream: &mut TcpStream, opcode: u8, body: &[u8]) -> (u8, Vec<u8>) {
    stream.write_all(&[vec![4, 0, 0, 0, opcode], with_length(body)].concat()).await.unwrap();
    let mut header = [0; 5];
    stream.read_exact(&mut header).await.unwrap();
    let mut body = vec![0; usize::try_from(stream.read_u32().await.unwrap()).unwrap()];
    stream.read_exact(&mut body).await.unwrap();
    (header[4], body)
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}
