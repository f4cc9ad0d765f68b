//! A node's TLS configuration, and how it follows changes of its files.
//!
//! The *material* is what is parsed from the files: the node's certificate chain, its key and the trusted CAs, as ready
//! rustls configurations. No task watches the files. Instead, `Tls::material` rereads them when it is called, so even a
//! getter such as `names` may read from the disk. A running node calls `expiries` every few seconds.

use std::{
    fmt, fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rustls::{
    ClientConfig, ServerConfig,
    pki_types::{CertificateDer, UnixTime},
};
use tokio::time::Instant;

use super::{TlsError, identity::is_any_host_uri, material::Material};
use crate::{
    Expiries,
    base::secrets,
    log::ErrorChain,
    transport::{any_host, names_are_for},
};

/// The minimum interval between two checks for changed files.
const RELOAD_CHECK_INTERVAL: Duration = if cfg!(test) {
    Duration::ZERO
} else {
    Duration::from_secs(5)
};

/// How often the warning is repeated while the files cannot be used.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The mutual TLS configuration of a node: its certificate, its private key, and the certificate authorities (CAs) that
/// it trusts.
///
/// Only TLS 1.3 is used, and both sides of a connection must present a certificate.
///
/// Clones share one configuration. Renewed certificates apply to new connections; existing connections are not
/// affected.
#[derive(Clone)]
pub struct Tls {
    shared: Arc<Shared>,
}

/// What the clones of a [`Tls`] share.
struct Shared {
    /// `None` if the certificates were given in memory.
    files: Option<Files>,
    state: Mutex<State>,
}

/// The part of the configuration that changes when the certificates are renewed.
struct State {
    material: Arc<Material>,
    /// The contents of the files when `material` was last set, or `None` if there are no files or they were unreadable.
    /// Any other contents count as a change. Modification times are not compared, because container images give all
    /// files the same time.
    contents: Option<Contents>,
    /// When the files were last checked for changes.
    checked_at: Instant,
    /// When a warning has last said that the files cannot be used. `None` while they can.
    warned_at: Option<Instant>,
}

/// The paths from which the configuration is loaded.
enum Files {
    Separate { ca: PathBuf, certificate: PathBuf, key: PathBuf },
    Identity(PathBuf),
}

/// The contents of [`Files`], in PEM.
#[derive(PartialEq, Eq)]
enum Contents {
    Separate { ca: Vec<u8>, certificate: Vec<u8>, key: Vec<u8> },
    Identity(Vec<u8>),
}

impl Tls {
    /// Loads the configuration from PEM files, and reloads them when they change.
    ///
    /// `ca` contains the trusted CA certificates, `certificate` the node's certificate followed by any intermediate
    /// certificates, and `key` the node's private key.
    ///
    /// Before a connection is established, the files are checked for changes, at most once every 5 s. This allows
    /// certificate rotation without a restart. If the new files are invalid, a warning is logged and the previous
    /// certificates stay in use. So they do if they are valid, and the new certificate is not, or is from a CA that is not
    /// in `ca`.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be read or parsed, or if the node's certificate names no host or does not
    /// match the key. `ca` must contain only CA certificates, and at least one of them must not have expired.
    pub fn from_files(
        ca: impl Into<PathBuf>,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Result<Self, TlsError> {
        Self::load(Files::Separate {
            ca: ca.into(),
            certificate: certificate.into(),
            key: key.into(),
        })
    }

    /// Loads the configuration from one identity file, and reloads it when it changes, as
    /// [`from_files`](Self::from_files) does.
    ///
    /// The file contains the node's certificate, its private key and the trusted CA certificates, in PEM and in any
    /// order. `dchan certs issue --any-host` and [`Authority::identity_pem`](super::Authority::identity_pem) create it.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`from_files`](Self::from_files). It is also an error if the file contains more than
    /// one node certificate or more than one key.
    pub fn from_identity_file(path: impl Into<PathBuf>) -> Result<Self, TlsError> {
        Self::load(Files::Identity(path.into()))
    }

    /// Creates the configuration from the content of an [identity file](Self::from_identity_file).
    ///
    /// # Errors
    ///
    /// Returns an error in the same cases as [`from_identity_file`](Self::from_identity_file).
    pub fn from_identity_pem(identity: impl AsRef<[u8]>) -> Result<Self, TlsError> {
        let material = Material::from_identity(identity.as_ref())?;
        Ok(Self::new(material, None, None))
    }

    /// Creates the configuration from PEM data in memory.
    ///
    /// `ca` contains the trusted CA certificates, `certificate` the node's certificate followed by any intermediate
    /// certificates, and `key` the node's private key.
    ///
    /// # Errors
    ///
    /// Returns an error if an input cannot be parsed, or if the node's certificate names no host or does not match the
    /// key. `ca` must contain only CA certificates, and at least one of them must not have expired.
    pub fn from_pem(
        ca: impl AsRef<[u8]>,
        certificate: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Result<Self, TlsError> {
        let material = Material::new(ca.as_ref(), certificate.as_ref(), key.as_ref())?;
        Ok(Self::new(material, None, None))
    }

    /// Reads and parses the files for the first time.
    fn load(files: Files) -> Result<Self, TlsError> {
        let contents = files.read()?;
        let material = contents.parse()?;
        Ok(Self::new(material, Some(contents), Some(files)))
    }

    /// Creates the configuration. `contents` is what was read from `files`. Both are `None` if the certificates do not
    /// come from files.
    fn new(material: Material, contents: Option<Contents>, files: Option<Files>) -> Self {
        material.log("certificates read");
        let state = State {
            material: Arc::new(material),
            contents,
            checked_at: Instant::now(),
            warned_at: None,
        };
        Self { shared: Arc::new(Shared { files, state: Mutex::new(state) }) }
    }

    /// Reloads the files immediately. Does nothing unless the configuration was created by
    /// [`from_files`](Self::from_files) or [`from_identity_file`](Self::from_identity_file).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`from_files`](Self::from_files). The previous certificates then stay in use.
    pub fn reload(&self) -> Result<(), TlsError> {
        let Some(files) = &self.shared.files else {
            return Ok(());
        };

        let contents = files.read()?;
        let material = Arc::new(contents.parse()?);
        material.log("certificates renewed");

        let mut state = self.shared.state.lock();
        state.material = material;
        state.contents = Some(contents);
        state.checked_at = Instant::now();
        Ok(())
    }

    /// Replaces all certificates and the key with PEM data from memory. Any files are ignored until they change again.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`from_pem`](Self::from_pem). The previous certificates then stay in use.
    pub fn replace(
        &self,
        ca: impl AsRef<[u8]>,
        certificate: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Result<(), TlsError> {
        let material = Material::new(ca.as_ref(), certificate.as_ref(), key.as_ref())?;
        material.log("certificates renewed");

        // Remembering what the files contain now keeps the next check from undoing this replacement. Files that are
        // unreadable now count as changed once they become readable.
        let contents = self.shared.files.as_ref().and_then(|files| files.read().ok());

        let mut state = self.shared.state.lock();
        state.material = Arc::new(material);
        state.contents = contents;
        Ok(())
    }

    /// Returns the hosts in the node's certificate: DNS names and IP addresses.
    pub fn names(&self) -> Vec<String> {
        let material = self.material();
        material.names.iter().filter(|name| !is_any_host_uri(name)).cloned().collect()
    }

    /// Returns the clusters in which the node's certificate is valid [for any host](Self::is_for_any_host). The names
    /// are percent-encoded, as they are in the certificate. A certificate for hosts has none.
    pub fn clusters(&self) -> Vec<String> {
        let material = self.material();
        material
            .names
            .iter()
            .filter_map(|name| any_host::cluster_in(name))
            .map(Into::into)
            .collect()
    }

    /// Returns whether the node's certificate is valid for any host of this cluster. See
    /// [`Authority::issue_for_any_host`](super::Authority::issue_for_any_host).
    pub fn is_for_any_host(&self, cluster: &str) -> bool {
        self.material().names.contains(&any_host::uri_for(cluster))
    }

    /// Returns whether the certificate is [for a viewer](super::Authority::issue_for_viewer), so that no node can use it.
    pub fn is_for_viewer(&self) -> bool {
        self.material().names.iter().any(|name| any_host::is_viewer(name))
    }

    /// Returns whether the node's certificate names this host.
    ///
    /// The comparison is the same as a peer's: it ignores case, and IP addresses match in any notation. It does not
    /// check whether the certificate has expired. A certificate [for any host](Self::is_for_any_host) names none.
    pub fn is_for(&self, host: &str) -> bool {
        names_are_for(&self.material().names, host)
    }

    /// Returns when the node's certificate and its CA expire.
    pub fn expiries(&self) -> Expiries {
        self.material().validity.expiries(UnixTime::now())
    }

    /// Returns the rustls configuration for an outgoing connection, with `protocol` as the ALPN name.
    ///
    /// The peer's certificate must be valid for the dialled host, or for any host of some cluster. The core checks
    /// which cluster that is, so report the peer's [identity](super::identity_of). Call this method for each
    /// connection, so that renewed certificates take effect.
    pub fn client(&self, protocol: &[u8]) -> ClientConfig {
        let mut client = self.material().client.clone();
        client.alpn_protocols = vec![protocol.to_vec()];
        client
    }

    /// Returns the rustls configuration for an incoming connection, with `protocol` as the ALPN name.
    ///
    /// The peer must present a certificate from a trusted CA, for any host. Call this method for each connection, so
    /// that renewed certificates take effect.
    pub fn server(&self, protocol: &[u8]) -> ServerConfig {
        with_protocol(&self.material().server, protocol)
    }

    /// Like [`server`](Self::server), but a client may present no certificate. It must then prove its identity otherwise.
    #[doc(hidden)]
    pub fn open_server(&self, protocol: &[u8]) -> ServerConfig {
        with_protocol(&self.material().open_server, protocol)
    }

    /// Checks a client's chain as [`server`](Self::server) does, for a connection that another TLS configuration has
    /// accepted. That one must have checked that the client has the chain's key.
    #[doc(hidden)]
    pub fn verify_client(&self, chain: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
        self.material().verify_client(chain)
    }

    /// Returns the current certificates. Checks the files first if that was not done recently.
    fn material(&self) -> Arc<Material> {
        let mut state = self.shared.state.lock();

        if let Some(files) = &self.shared.files
            && state.checked_at.elapsed() >= RELOAD_CHECK_INTERVAL
        {
            state.checked_at = Instant::now();
            match state.reload_if_changed(files) {
                Ok(()) => state.warned_at = None,
                // The files may be incomplete because they are being written. They are checked again later.
                Err(error) => state.warn_of(&error),
            }
        }

        state.material.clone()
    }
}

impl State {
    fn warn_of(&mut self, error: &TlsError) {
        if self.warned_at.is_some_and(|time| time.elapsed() < WARNING_INTERVAL) {
            return;
        }
        self.warned_at = Some(Instant::now());
        tracing::warn!(
            error = %ErrorChain(error),
            "the changed certificates cannot be used: the previous ones stay in use"
        );
    }

    /// Reads the files, and uses their certificates if the contents have changed. After an error, nothing is changed.
    fn reload_if_changed(&mut self, files: &Files) -> Result<(), TlsError> {
        let contents = files.read()?;
        if self.contents.as_ref() == Some(&contents) {
            return Ok(());
        }

        // A mistake in a renewal must not cut off a node that works. A certificate that is not valid yet is taken at a
        // later check.
        let material = contents.parse()?;
        if self.material.check_own_certificate().is_ok() {
            material.check_own_certificate()?;
        }

        material.log("certificates renewed");
        self.material = Arc::new(material);
        self.contents = Some(contents);
        Ok(())
    }
}

impl Files {
    /// Reads all files.
    fn read(&self) -> Result<Contents, TlsError> {
        match self {
            Self::Separate { ca, certificate, key } => Ok(Contents::Separate {
                ca: read_file(ca)?,
                certificate: read_file(certificate)?,
                key: read_file(key)?,
            }),
            Self::Identity(path) => Ok(Contents::Identity(read_file(path)?)),
        }
    }
}

impl Contents {
    /// Parses and checks the texts: see [`Material::new`].
    fn parse(&self) -> Result<Material, TlsError> {
        match self {
            Self::Separate { ca, certificate, key } => Material::new(ca, certificate, key),
            Self::Identity(identity) => Material::from_identity(identity),
        }
    }
}

/// Returns a copy of the configuration that offers `protocol` as its only ALPN name.
fn with_protocol(server: &ServerConfig, protocol: &[u8]) -> ServerConfig {
    let mut server = server.clone();
    server.alpn_protocols = vec![protocol.to_vec()];
    server
}

/// Reads a file. The error names the path, unless the path looks like a secret: a key may have been given in its place.
fn read_file(path: &Path) -> Result<Vec<u8>, TlsError> {
    read_within_limit(path).map_err(|source| {
        let is_secret = secrets::shown(&path.to_string_lossy()) == secrets::HIDDEN;
        let shown_path = if is_secret { Path::new(secrets::HIDDEN) } else { path };
        TlsError::Read { path: shown_path.into(), source }
    })
}

fn read_within_limit(path: &Path) -> io::Result<Vec<u8>> {
    /// A system's bundle of all public CAs has about 200 KiB.
    const MAX_FILE_MIB: u64 = 16;

    let mut bytes = Vec::new();
    let mut file = fs::File::open(path)?.take((MAX_FILE_MIB << 20) + 1);
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        let why = format!("it is too long: expected PEM of at most {MAX_FILE_MIB} MiB");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("names", &self.shared.state.lock().material.names)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::tls::Authority;

    /// Writes the files of a node with this host. All get the same time, as in an image.
    fn write(at: &Path, authority: &Authority, host: &str) {
        let issued = authority.issue([host]).unwrap();
        let parts = [authority.certificate_pem(), issued.certificate_pem(), issued.key_pem()];
        for (name, pem) in ["ca", "pem", "key"].iter().zip(parts) {
            fs::write(at.join(name), pem).unwrap();
            let file = fs::File::options().append(true).open(at.join(name)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1)).unwrap();
        }
    }

    fn read_from(at: &Path) -> Result<Tls, TlsError> {
        Tls::from_files(at.join("ca"), at.join("pem"), at.join("key"))
    }

    #[test]
    fn files_that_change_are_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::new().unwrap();
        write(dir.path(), &authority, "old");
        let tls = read_from(dir.path()).unwrap();
        assert_eq!(tls.names(), ["old"]);
        write(dir.path(), &authority, "new");
        assert_eq!(tls.names(), ["new"]);
        // Files that are not valid change nothing.
        fs::write(dir.path().join("pem"), "half of a certif").unwrap();
        assert_eq!(tls.names(), ["new"]);
        assert!(tls.reload().is_err());
        write(dir.path(), &authority, "newest");
        assert_eq!(tls.names(), ["newest"]);
        // Files that had changed before the replacement are ignored.
        write(dir.path(), &authority, "late");
        let issued = authority.issue(["given"]).unwrap();
        let ca = authority.certificate_pem();
        tls.replace(ca, issued.certificate_pem(), issued.key_pem()).unwrap();
        assert_eq!(tls.names(), ["given"]);
    }

    #[test]
    fn a_huge_file_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(17 << 20).unwrap();

        let error = Tls::from_identity_file(file.path()).unwrap_err();
        assert!(
            matches!(&error, TlsError::Read { source, .. } if source.kind() == io::ErrorKind::FileTooLarge),
            "{error}"
        );
    }

    #[test]
    fn an_identity_file_that_changes_is_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let (authority, path) = (Authority::new().unwrap(), dir.path().join("identity.pem"));
        let of = |cluster| authority.identity_pem(&authority.issue_for_any_host(cluster).unwrap());
        fs::write(&path, of("old")).unwrap();
        let tls = Tls::from_identity_file(&path).unwrap();
        let new = of("new");
        for written in (0..new.trim_end().len() - 5).step_by(37) {
            fs::write(&path, &new[..written]).unwrap();
            assert_eq!(tls.clusters(), ["old"], "after {written} bytes");
        }
        fs::write(&path, new).unwrap();
        assert_eq!(tls.clusters(), ["new"]);
    }

    #[test]
    fn a_renewal_that_peers_would_refuse_does_not_replace_a_certificate_that_works() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("identity.pem");
        let authority = Authority::new().unwrap();
        fs::write(&path, authority.identity_pem(&authority.issue(["good"]).unwrap())).unwrap();
        let tls = Tls::from_identity_file(&path).unwrap();

        let now = time::OffsetDateTime::now_utc();
        let day = time::Duration::DAY;
        let mistakes = [
            Authority::new().unwrap().issue(["foreign"]),
            authority.issue_between(["expired"], now - day * 2, now - day),
            authority.issue_between(["early"], now + day, now + day * 2),
        ];
        for mistake in mistakes {
            fs::write(&path, authority.identity_pem(&mistake.unwrap())).unwrap();
            assert_eq!(tls.names(), ["good"]);
        }
    }

    #[test]
    fn a_file_that_is_not_there_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let said = read_from(dir.path()).unwrap_err().to_string();
        assert!(said.contains(&dir.path().join("ca").display().to_string()), "{said}");
    }
}
