//! The node's TLS certificates: expiry monitoring and reloading without a restart.
//!
//! `dunlin-server` reads the files; this module reports on them to operators. A simulated node has no
//! certificates.

use dunlin_transport::tls::{ExpiryStage, Validity};
use dunlin_types::Micros;
use dunlin_types::named_enum;
use dunlin_types::runtime::SharedRuntime;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the certificates' validity dates.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// Maximum age, in seconds, at which a CA counts as newly created; long enough to set up a cluster.
const NEW_CA_AGE_MAX_S: i64 = 3600;

named_enum! {
    /// Purpose of a certificate, which determines who verifies it. Its name is for metric labels and log fields.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum CertificateRole {
        /// The node's internode certificate, verified by other nodes.
        Node = "node",
        /// The node's certificate for the client ports, verified by clients.
        Clients = "clients",
        /// The certificate authority (CA), against which the other certificates are verified.
        Authority = "authority",
    }
}

/// A certificate that the node currently uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// Purpose of the certificate.
    pub holder: CertificateRole,
    /// File path and validity period of the certificate.
    pub validity: Validity,
}

impl Certificate {
    /// Returns whether peers or clients reject the certificate at time `now` because of its dates. Always
    /// false for a CA, whose dates are not checked because nodes trust whatever the configured CA file
    /// contains.
    pub fn is_rejected(&self, now: Micros) -> bool {
        self.holder != CertificateRole::Authority && self.validity.stage(seconds(now)) >= ExpiryStage::NotYet
    }

    /// Returns a warning about the certificate's validity period at time `now`, with the remedy, or `None` if
    /// there is nothing to report.
    pub fn warning(&self, now: Micros) -> Option<String> {
        let status = self.validity.warning(seconds(now))?;
        let consequence = match (self.holder, self.validity.stage(seconds(now))) {
            (_, ExpiryStage::NotYet) => return Some(format!("the certificate {status}")),
            (CertificateRole::Node, ExpiryStage::Expired) => "other nodes reject this node; ",
            (CertificateRole::Clients, ExpiryStage::Expired) => "clients reject it; ",
            (CertificateRole::Authority, ExpiryStage::Expired) => {
                "nodes still trust it, but clients may not; "
            }
            _ => "",
        };
        Some(format!("the certificate {status}: {consequence}replace the file and run `nodetool reloadssl`"))
    }
}

/// Result of loading the certificate files: the certificates and any problems found.
#[derive(Debug, Clone, Default)]
pub struct LoadedCertificates {
    /// Loaded certificates, with their validity periods.
    pub certificates: Vec<Certificate>,
    /// Problems other than dates that make peers or clients reject the certificates.
    pub problems: Vec<String>,
    /// Warnings that do not prevent the certificates from being used.
    pub notes: Vec<String>,
}

impl LoadedCertificates {
    /// Returns whether `dunlin certs init` created the CA within the last hour, in which case any cluster
    /// using it is also new. Returns false for a CA created by other means or for several CAs, whose age is
    /// unknown.
    pub fn has_new_ca(&self, now: Micros) -> bool {
        let authority = self.certificates.iter().find(|c| c.holder == CertificateRole::Authority);
        let made_s = authority.and_then(|c| dunlin_transport::certs::ca_created_at_s(&c.validity));
        made_s.is_some_and(|made_s| (0..=NEW_CA_AGE_MAX_S).contains(&(seconds(now) - made_s)))
    }

    /// Returns all reasons for peers or clients to reject the certificates at time `now`.
    pub fn rejection_reasons(&self, now: Micros) -> Vec<String> {
        let dated = self.certificates.iter().filter(|c| c.is_rejected(now)).filter_map(|c| c.warning(now));
        dated.chain(self.problems.iter().cloned()).collect()
    }

    /// Returns the warnings about the certificates that do not cause rejection at time `now`.
    pub fn warnings(&self, now: Micros) -> Vec<String> {
        let dated = self.certificates.iter().filter(|c| !c.is_rejected(now)).filter_map(|c| c.warning(now));
        dated.chain(self.notes.iter().cloned()).collect()
    }
}

/// Callback that reloads the certificate files and applies them to new connections, given the certificates
/// currently in use. On error the current certificates stay in effect.
pub type ReloadCertificates =
    Box<dyn Fn(&LoadedCertificates) -> Result<LoadedCertificates, String> + Send + Sync>;

/// The certificates of a node.
#[derive(Default)]
pub struct Certificates {
    loaded: Mutex<LoadedCertificates>,
    /// Locked during a reload, so that `loaded` describes the certificates that were applied last.
    reload: Mutex<Option<ReloadCertificates>>,
}

impl Certificates {
    /// Creates the set from the certificates in use and a callback that reloads them.
    pub fn new(loaded: LoadedCertificates, reload: ReloadCertificates) -> Certificates {
        Certificates { loaded: Mutex::new(loaded), reload: Mutex::new(Some(reload)) }
    }

    /// Returns the certificates currently in use.
    pub fn loaded(&self) -> LoadedCertificates {
        self.loaded.lock().clone()
    }

    /// Returns the reason other nodes reject this node's certificate at time `now`, if they do.
    pub fn rejection_reason(&self, now: Micros) -> Option<String> {
        let known = self.loaded.lock();
        let own = known.certificates.iter().find(|c| c.holder == CertificateRole::Node && c.is_rejected(now));
        own.and_then(|c| c.warning(now)).or_else(|| known.problems.first().cloned())
    }

    /// Reloads the certificate files and logs the outcome. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the files cannot be used or the node has no certificates. The previous certificates stay in
    /// effect.
    pub fn reload(&self) -> Result<LoadedCertificates, String> {
        let reload = self.reload.lock();
        let before = self.loaded();
        let read = match &*reload {
            Some(reload) => reload(&before),
            None => Err("this node has no certificates".to_owned()),
        };
        match &read {
            Ok(known) => {
                *self.loaded.lock() = known.clone();
                for Certificate { holder, validity } in &known.certificates {
                    let file = validity.file.display();
                    let until = validity.until();
                    tracing::info!(%file, until, holder = holder.name(), "certificate reloaded; new connections use it");
                }
            }
            Err(reason) => {
                tracing::error!(reason, "failed to reload certificates; the previous ones stay in effect")
            }
        }
        read
    }

    /// Logs certificate problems: once at startup, then whenever a certificate's expiry warning becomes more
    /// urgent.
    pub async fn watch(self: Arc<Self>, runtime: SharedRuntime) {
        let known = self.loaded();
        for problem in &known.problems {
            tracing::error!("{problem}");
        }
        for note in &known.notes {
            tracing::warn!("{note}");
        }
        let mut logged_stages: BTreeMap<PathBuf, ExpiryStage> = BTreeMap::new();
        loop {
            let now = runtime.wall();
            for certificate in self.loaded().certificates {
                let stage = certificate.validity.stage(seconds(now));
                let before = logged_stages
                    .insert(certificate.validity.file.clone(), stage)
                    .unwrap_or(ExpiryStage::Good);
                if let Some(warning) = certificate.warning(now).filter(|_| stage > before) {
                    if certificate.is_rejected(now) {
                        tracing::error!("{warning}");
                    } else {
                        tracing::warn!("{warning}");
                    }
                }
            }
            runtime.sleep(CHECK_INTERVAL).await;
        }
    }
}

fn seconds(time: Micros) -> i64 {
    i64::try_from(time.0 / 1_000_000).unwrap_or(i64::MAX)
}
