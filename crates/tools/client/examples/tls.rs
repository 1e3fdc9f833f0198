//! Connects with TLS, optionally with a client certificate and a login.
//!
//! `cargo run -p dunlin-client --example tls -- db.example:9041 certs/ca.crt [me.crt me.key]`

use dunlin_client::{Client, ClientTls};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (node, tls) = match arguments.as_slice() {
        [node, ca] => (node, ClientTls::from_ca_file(ca)?),
        [node, ca, certificate, key] => {
            (node, ClientTls::from_ca_file(ca)?.with_identity_files(certificate, key)?)
        }
        _ => {
            return Err("usage: tls NODE CA_CERT [CLIENT_CERT CLIENT_KEY]".into());
        }
    };
    let mut builder = Client::builder().nodes([node]).tls(tls);
    if let (Ok(user), Ok(password)) = (std::env::var("DUNLIN_USER"), std::env::var("DUNLIN_PASSWORD")) {
        builder = builder.user(user, password);
    }
    let client = builder.build()?;
    for row in client.execute("SELECT name, status FROM system.nodes").await?.rows {
        println!("{row:?}");
    }
    println!("nodes: {:?}", client.nodes());
    Ok(())
}
