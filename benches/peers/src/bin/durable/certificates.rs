//! The files for mutual TLS. All servers and clients of a run share one certificate.

use std::{fs, path::PathBuf, sync::Arc};

use dchan::tls::Authority;
use tempfile::TempDir;

#[derive(Clone)]
pub(crate) struct Certificates {
    dir: Arc<TempDir>,
}

impl Certificates {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let authority = Authority::new()?;
        let issued = authority.issue(["127.0.0.1", "localhost"])?;

        let files = Self { dir: Arc::new(tempfile::tempdir()?) };
        fs::write(files.ca(), authority.certificate_pem())?;
        fs::write(files.certificate(), issued.certificate_pem())?;
        fs::write(files.key(), issued.key_pem())?;
        fs::write(files.identity(), authority.identity_pem(&issued))?;
        Ok(files)
    }

    pub(crate) fn ca(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    pub(crate) fn certificate(&self) -> PathBuf {
        self.dir.path().join("node.pem")
    }

    pub(crate) fn key(&self) -> PathBuf {
        self.dir.path().join("node.key")
    }

    /// The other three in one file, for dchan.
    pub(crate) fn identity(&self) -> PathBuf {
        self.dir.path().join("identity.pem")
    }
}
