//! TLS to the database, with the modes and the files that libpq has.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use dchan_core::internal::{quoted, secrets};
use dchan_report::internal::without_bom;
use rustls::{
    ClientConfig, RootCertStore, SupportedProtocolVersion,
    client::WebPkiServerVerifier,
    crypto::{self, CryptoProvider},
    pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{
    environment::Environment,
    parameters::Parameters,
    verifier::{Trust, Verifier, parse_any_version},
};

/// The values of `sslmode`, from the weakest to the strictest. `no-verify` is what node-postgres calls `require`.
const MODES: [&str; 7] =
    ["disable", "allow", "prefer", "no-verify", "require", "verify-ca", "verify-full"];
/// In their order, which is also that of the alphabet.
const VERSIONS: [&str; 4] = ["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"];

#[derive(Clone)]
pub(super) struct Tls {
    pub(super) mode: SslMode,
    pub(super) negotiation: SslNegotiation,
    pub(super) verification: Verification,
    /// The file with the authorities. Without one, those of the system are trusted.
    roots: Option<File>,
    /// The file and the directory with the lists of revoked certificates.
    revocations: Option<File>,
    revocation_dir: Option<File>,
    /// The client's own certificate and its key.
    identity: Option<(File, File)>,
    versions: Vec<&'static SupportedProtocolVersion>,
    sends_name: bool,
}

/// What is checked of the server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verification {
    None,
    Chain,
    ChainAndName,
}

#[derive(Clone)]
struct File {
    path: PathBuf,
    /// The parameter or variable that names it.
    source: String,
}

impl Tls {
    pub(super) fn new(parameters: &Parameters, environment: &Environment) -> Result<Self, String> {
        let mode = mode(parameters)?;
        let ssl_mode = match mode {
            "disable" => SslMode::Disable,
            "allow" | "prefer" => SslMode::Prefer,
            _ => SslMode::Require,
        };

        // Where plain text would do, libpq turns to that if `root.crt` does not fit. Unverified TLS is no weaker.
        let mut roots = File::named(parameters, "sslrootcert");
        if roots.is_none() && ssl_mode == SslMode::Require {
            roots = File::of_user(environment, "root.crt");
        }
        roots.take_if(|roots| roots.path == Path::new("system"));

        let verification = match mode {
            "verify-full" => Verification::ChainAndName,
            _ if roots.is_some() => Verification::Chain,
            "verify-ca" => {
                let mode = parameters.source("sslmode");
                return Err(format!("verify-ca in {mode} needs `sslrootcert`"));
            }
            _ => Verification::None,
        };

        let mut revocations = File::named(parameters, "sslcrl");
        let revocation_dir = File::named(parameters, "sslcrldir");
        if revocations.is_none() && revocation_dir.is_none() && roots.is_some() {
            revocations = File::of_user(environment, "root.crl");
        }

        Ok(Self {
            mode: ssl_mode,
            negotiation: negotiation(parameters, ssl_mode)?,
            verification,
            roots,
            revocations,
            revocation_dir,
            identity: identity(parameters, environment)?,
            versions: versions(parameters)?,
            sends_name: parameters.number::<u8>("sslsni")? != Some(0),
        })
    }

    /// Returns the settings for a connection in plain text, which reads no file.
    pub(super) fn disabled(&self) -> Self {
        Self {
            mode: SslMode::Disable,
            verification: Verification::None,
            identity: None,
            ..self.clone()
        }
    }

    /// Reads the files. Each connection does that, so that certificates can be rotated.
    pub(super) fn connector(&self) -> Result<MakeRustlsConnect, String> {
        #[allow(
            deprecated,
            reason = "nodes use this provider too, and another one would slow down the build"
        )]
        let provider = Arc::new(crypto::ring::default_provider());
        let verifier = Verifier {
            trust: self.read_trust(&provider)?,
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&self.versions)
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));

        let mut config = match &self.identity {
            Some((certificate, key_file)) => {
                let chain = certificate.read()?;
                let key: PrivateKeyDer<'_> = key_file.read()?.remove(0);
                let key = (provider.key_provider.load_private_key(key))
                    .map_err(|error| format!("cannot use {}: {error}", key_file.subject()))?;

                // `with_client_auth_cert` would refuse version 1 of X.509, which is for the server to judge.
                let identity = SingleCertAndKey::from(CertifiedKey::new(chain, key));
                builder.with_client_cert_resolver(Arc::new(identity))
            }
            None => builder.with_no_client_auth(),
        };

        // With `sslnegotiation=direct`, the server insists on this.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        config.enable_sni = self.sends_name;
        Ok(MakeRustlsConnect::new(config))
    }

    fn read_trust(&self, provider: &Arc<CryptoProvider>) -> Result<Option<Trust>, String> {
        if self.verification == Verification::None {
            return Ok(None);
        }

        let mut roots = self.read_roots()?;
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(roots.iter().cloned());

        // Only the verifier of rustls looks at the lists, so no certificate may get past it.
        let lists = self.read_revocations()?;
        if !lists.is_empty() {
            roots.clear();
        }

        let chains = WebPkiServerVerifier::builder_with_provider(store.into(), provider.clone())
            .with_crls(lists)
            .enforce_revocation_expiration()
            .build()
            .map_err(|error| self.explain_unusable(&error))?;
        let checks_name = self.verification == Verification::ChainAndName;
        Ok(Some(Trust { chains, pinned: roots, checks_name }))
    }

    fn read_roots(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let mut roots = match &self.roots {
            Some(file) => file.read()?,
            None => rustls_native_certs::load_native_certs().certs,
        };

        // OpenSSL refuses an authority that has expired, while rustls does not look at its dates.
        roots.retain(|root| parse_any_version(root).is_ok_and(|root| root.validity().is_valid()));
        if !roots.is_empty() {
            return Ok(roots);
        }

        Err(match &self.roots {
            Some(file) => {
                format!("the certificates in {} have expired or are invalid", file.subject())
            }
            None => "this system has no readable certificate authorities: set `sslrootcert`".into(),
        })
    }

    fn read_revocations(&self) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
        let mut lists = Vec::new();
        if let Some(file) = &self.revocations {
            lists = file.read()?;
        }

        if let Some(dir) = &self.revocation_dir {
            for file in dir.revocation_files()? {
                lists.extend(file.read()?);
            }
            if lists.is_empty() {
                return Err(format!("{} has no list: run `openssl rehash` on it", dir.subject()));
            }
        }
        Ok(lists)
    }

    fn explain_unusable(&self, error: &dyn std::error::Error) -> String {
        match self.revocations.as_ref().or(self.revocation_dir.as_ref()) {
            Some(file) => format!(
                "cannot use {}: {error} (expected a list of version 2, which `openssl ca` makes if it has a `crlnumber`)",
                file.subject()
            ),
            None => format!("cannot use the certificate authorities: {error}"),
        }
    }
}

impl File {
    fn named(parameters: &Parameters, keyword: &str) -> Option<Self> {
        Some(Self { path: parameters.text(keyword)?.into(), source: parameters.source(keyword) })
    }

    fn of_user(environment: &Environment, name: &str) -> Option<Self> {
        Some(Self { path: environment.certificate_file(name)?, source: "libpq's file".into() })
    }

    /// Reads the items of one kind. There is at least one.
    fn read<T: PemObject>(&self) -> Result<Vec<T>, String> {
        // sqlx also takes the content in place of the path.
        let path = self.path.to_string_lossy();
        let text = if path.trim_start().starts_with("-----BEGIN ") {
            path.as_bytes().into()
        } else {
            fs::read(&self.path).map_err(|error| self.unreadable(&error))?
        };

        // The parser's own error can quote a line of a key.
        match T::pem_slice_iter(without_bom(&text)).collect::<Result<Vec<_>, _>>() {
            Ok(items) if !items.is_empty() => Ok(items),
            _ => Err(format!(
                "{} has the wrong content: expected PEM in UTF-8, without a passphrase",
                self.subject()
            )),
        }
    }

    /// Returns the files of this directory that are named as `openssl rehash` names lists: `HASH.r0`, `HASH.r1` and so on.
    fn revocation_files(&self) -> Result<Vec<Self>, String> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.path).map_err(|error| self.unreadable(&error))? {
            let path = entry.map_err(|error| self.unreadable(&error))?.path();
            let extension = path.extension().unwrap_or_default().to_string_lossy();
            if extension.strip_prefix('r').is_some_and(|number| number.parse::<u32>().is_ok()) {
                files.push(Self { path, source: self.source.clone() });
            }
        }
        Ok(files)
    }

    fn unreadable(&self, error: &std::io::Error) -> String {
        format!("cannot read {}: {error}", self.subject())
    }

    fn subject(&self) -> String {
        format!("{} {}", self.source, quoted(secrets::shown(&self.path.to_string_lossy())))
    }
}

/// Returns one of [`MODES`].
fn mode(parameters: &Parameters) -> Result<&'static str, String> {
    let modes = [parameters.choice("sslmode", &MODES)?, parameters.least_mode];
    let strictest = MODES.into_iter().rfind(|mode| modes.contains(&Some(mode)));
    if parameters.text("sslrootcert") != Some("system") {
        return Ok(strictest.unwrap_or("prefer"));
    }

    // Anybody can get a certificate from the system's authorities, so these prove nothing without the name.
    match strictest {
        None | Some("verify-full") => Ok("verify-full"),
        Some(_) => {
            let roots = parameters.source("sslrootcert");
            Err(parameters.expected("sslmode", &format!("verify-full, as {roots} is `system`")))
        }
    }
}

fn negotiation(parameters: &Parameters, mode: SslMode) -> Result<SslNegotiation, String> {
    match parameters.choice("sslnegotiation", &["postgres", "direct"])? {
        Some("direct") if mode == SslMode::Prefer => Err(format!(
            "direct in {} needs `sslmode=require`",
            parameters.source("sslnegotiation")
        )),
        Some("direct") => Ok(SslNegotiation::Direct),
        _ => Ok(SslNegotiation::Postgres),
    }
}

fn identity(
    parameters: &Parameters,
    environment: &Environment,
) -> Result<Option<(File, File)>, String> {
    if parameters.choice("sslcertmode", &["allow", "disable"])? == Some("disable") {
        return Ok(None);
    }

    let certificate =
        File::named(parameters, "sslcert").or_else(|| File::of_user(environment, "postgresql.crt"));
    let key =
        File::named(parameters, "sslkey").or_else(|| File::of_user(environment, "postgresql.key"));
    match (certificate, key) {
        (Some(certificate), Some(key)) => Ok(Some((certificate, key))),
        (Some(_), None) if parameters.text("sslcert").is_some() => Err(format!(
            "{} names the client's certificate, and needs `sslkey`. An authority belongs in `sslrootcert`",
            parameters.source("sslcert")
        )),
        _ => Ok(None),
    }
}

fn versions(parameters: &Parameters) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let least = version(parameters, "ssl_min_protocol_version")?.unwrap_or("TLSv1.2");
    let most = version(parameters, "ssl_max_protocol_version")?.unwrap_or("TLSv1.3");

    let mut versions = Vec::new();
    for (name, version) in [("TLSv1.3", &TLS13), ("TLSv1.2", &TLS12)] {
        if (least..=most).contains(&name) {
            versions.push(version);
        }
    }

    if versions.is_empty() {
        let expected = format!("at least {}", least.max("TLSv1.2"));
        return Err(parameters.expected("ssl_max_protocol_version", &expected));
    }
    Ok(versions)
}

fn version(parameters: &Parameters, keyword: &str) -> Result<Option<&'static str>, String> {
    if parameters.text(keyword).is_none() {
        return Ok(None);
    }
    parameters.choice(keyword, &VERSIONS)
}
