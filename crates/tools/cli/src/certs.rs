//! `dunlin certs init` and `dunlin certs issue`: create a certificate authority, and node and client certificates.

use clap::{Args, Subcommand};
use dunlin_terminal::outln;
use dunlin_transport::certs;
use std::path::PathBuf;
use std::process::ExitCode;

/// Creates the CA or issues a certificate, and prints how to use the files.
///
/// # Errors
///
/// Fails if the CA or certificate cannot be created, or the output cannot be written.
pub fn run(args: CertsArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        CertsCommand::Init { dir } => {
            certs::init_ca(&dir)?;
            outln!("created {} (copy it to every node)", dir.join("ca.crt").display())?;
            outln!(
                "created {} (keep it off the nodes: it can issue certificates for new members)",
                dir.join("ca.key").display()
            )?;
            outln!("next: dunlin certs issue NAME --dir {}", dir.display())?;
        }
        CertsCommand::Issue { name, client: true, dir, .. } => {
            let files = certs::issue_client(&dir, &name)?;
            let (ca, cert, key) = (files.ca.display(), files.cert.display(), files.key.display());
            outln!("created {cert} and {key}")?;
            outln!("in each node's configuration:\n[client]\ntls = true\nca = {:?}", files.ca)?;
            outln!("to log in as role {name}: dunlin shell --tls-ca {ca} --tls-cert {cert} --tls-key {key}")?;
        }
        CertsCommand::Issue { name, sans, dir, client: false } => {
            let files = certs::issue(&dir, &name, &sans)?;
            outln!("created {} and {}", files.cert.display(), files.key.display())?;
            outln!("in {name}'s configuration:\n[internode]")?;
            outln!("ca = {:?}\ncertificate = {:?}\nkey = {:?}", files.ca, files.cert, files.key)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

#[derive(Args, Debug)]
#[command(
    after_help = "Example: dunlin certs init --dir certs && dunlin certs issue n1 --san 10.0.0.5 --dir certs"
)]
pub struct CertsArgs {
    #[command(subcommand)]
    pub command: CertsCommand,
}

#[derive(Subcommand, Debug)]
pub enum CertsCommand {
    /// Create the cluster's certificate authority (CA): ca.crt and ca.key (do not copy the key to the nodes)
    Init {
        /// Output directory
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
    },
    /// Issue the certificate and key of a node or a client, signed by the CA in --dir
    Issue {
        /// The node's name, as in [node] name of its configuration; with --client, a role
        name: String,
        /// Issue a certificate with which a client logs in as the role NAME
        #[arg(long, conflicts_with = "sans")]
        client: bool,
        /// Additional host names or IP addresses for which the certificate is valid
        #[arg(long = "san", value_name = "NAME|IP")]
        sans: Vec<String>,
        /// Directory with ca.crt and ca.key; the new certificate and key are written there too
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
    },
}
