//! `dchan certs`: creates the certificate authority of a cluster, and issues the certificates for mutual TLS.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, anyhow};
use dchan::{
    core::internal::files::create_dir,
    tls::{Authority, AuthorityError, Tls},
};
use dchan_core::internal::{quoted, shell_quoted};

use crate::{
    args::{CertsCommand, DEFAULT_CLUSTER, cluster_name, variable},
    exit::{Exit, Failure},
    output::write_to_stdout,
    stop::Stop,
};

/// The name of the authority's files, without their extension.
const AUTHORITY_NAME: &str = "ca";

/// The permissions of a file with a key, which only its owner may read.
const SECRET_MODE: u32 = 0o600;
/// The permissions of a certificate, which all users may read.
const PUBLIC_MODE: u32 = 0o644;

/// Runs `dchan certs`.
pub(crate) async fn run(command: &CertsCommand, stop: &Stop) -> Result<Exit, Failure> {
    let result = match command {
        CertsCommand::Init { dir } => init(&dir.path),
        CertsCommand::Issue { any_host: true, cluster, lifetime, dir, .. } => {
            let cluster = chosen_cluster(cluster.as_deref())?;
            issue_identity(&cluster, *lifetime, &dir.path)
        }
        CertsCommand::Issue { viewer: true, cluster, dir, .. } => {
            let cluster = chosen_cluster(cluster.as_deref())?;
            issue_for_viewer(&cluster, &dir.path)
        }
        CertsCommand::Issue { hosts, dir, .. } => issue(hosts, &dir.path),
    };
    let next_steps = result.map_err(|error| {
        let exit = match error.downcast_ref::<AuthorityError>() {
            Some(AuthorityError::Host { .. }) => Exit::Usage,
            _ => Exit::Start,
        };
        Failure::new(exit, error)
    })?;

    // The files are written, so the command has succeeded even if stdout is closed.
    let _closed = write_to_stdout(next_steps, stop).await;
    Ok(Exit::Done)
}

/// Makes the certificate authority of a cluster, and writes its files. Returns a text that says what to do next.
fn init(dir: &Path) -> anyhow::Result<String> {
    let files = KeyPairFiles::new(dir, AUTHORITY_NAME);
    files.check_absent()?;

    let authority = Authority::new()?;
    create_dir(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    files.write(authority.certificate_pem(), &authority.key_pem())?;

    let certificate = files.certificate.display();
    let key = files.key.display();
    let dir = dir.display();
    Ok(format!(
        "{certificate}  the certificate of the authority, good for ten years: every node needs it\n\
         {key}  its key: it can make a certificate for any host, so keep it where no node runs\n\
         \n\
         Next, one file that all nodes share:\n  \
         dchan certs issue --any-host --dir {dir}\n\
         Or a certificate for each node, for the host at which the others reach it:\n  \
         dchan certs issue HOST --dir {dir}\n"
    ))
}

/// Makes a certificate for the hosts of a node. The authority must be in `dir`, where the certificate is written, too.
/// Returns a text that says what to do next.
fn issue(hosts: &[String], dir: &Path) -> anyhow::Result<String> {
    let authority_files = KeyPairFiles::new(dir, AUTHORITY_NAME);
    let authority = read_authority(&authority_files)?;
    let issued = authority.issue(hosts)?;
    let lifetime = describe_lifetime(&authority.identity_pem(&issued))?;

    // The files are named after the first host. `Authority::issue` has checked that it is a host, so it has no `/`.
    let files = KeyPairFiles::new(dir, hosts.first().map_or("", String::as_str));
    files.check_absent()?;
    files.write(issued.certificate_pem(), issued.key_pem())?;

    let certificate = files.certificate.display();
    let key = files.key.display();
    let ca = authority_files.certificate.display();
    Ok(format!(
        "{certificate}  a certificate for {hosts}, good for {lifetime}\n\
         {key}  its key: for this node alone\n\
         \n\
         Next, copy both and {ca} to the node, and start it with\n  \
         --ca {ca} --cert {certificate} --key {key}\n\
         To renew it, move both away, issue it again, and replace the files of the node: it reads them \
         again without a restart.\n",
        hosts = hosts.join(", ")
    ))
}

/// Makes the identity file of a cluster, with a certificate for any host. The authority must be in `dir`, where the
/// file is written, too. Returns a text that says what to do next.
fn issue_identity(cluster: &str, lifetime: Option<Duration>, dir: &Path) -> anyhow::Result<String> {
    let authority = read_authority(&KeyPairFiles::new(dir, AUTHORITY_NAME))?;
    let issued = match lifetime {
        Some(lifetime) => authority.issue_for_any_host_lasting(cluster, lifetime)?,
        None => authority.issue_for_any_host(cluster)?,
    };
    let identity = authority.identity_pem(&issued);
    let lifetime = describe_lifetime(&identity)?;

    let name = format!("{}.pem", file_stem("identity", cluster));
    let path = dir.join(&name);
    create(&path, &identity, SECRET_MODE)?;

    let option = if cluster == DEFAULT_CLUSTER {
        String::new()
    } else {
        format!(" --cluster {}", shell_quoted(cluster))
    };
    Ok(format!(
        "{path}  the identity of the cluster {cluster}, good for {lifetime}: its holder can act as any node, so keep it \
         secret\n\
         \n\
         Next, copy it to each machine, and start the founders with\n  \
         dchan node --identity {name}{option} --peers HOST:7001,HOST:7001,HOST:7001 --data DIR\n\
         To renew it, move it away, issue it again, and replace the file of each node: it reads it again without a \
         restart.\n",
        path = path.display(),
        cluster = quoted(cluster)
    ))
}

/// Makes a certificate with which a browser sees the dashboard of a cluster. The authority must be in `dir`, where the
/// certificate is written, too. Returns a text that says what to do next.
fn issue_for_viewer(cluster: &str, dir: &Path) -> anyhow::Result<String> {
    let authority_files = KeyPairFiles::new(dir, AUTHORITY_NAME);
    let authority = read_authority(&authority_files)?;
    let issued = authority.issue_for_viewer(cluster)?;
    let lifetime = describe_lifetime(&authority.identity_pem(&issued))?;

    let stem = file_stem("viewer", cluster);
    let files = KeyPairFiles::new(dir, &stem);
    files.check_absent()?;
    files.write(issued.certificate_pem(), issued.key_pem())?;

    let certificate = files.certificate.display();
    let key = files.key.display();
    let ca = authority_files.certificate.display();
    Ok(format!(
        "{certificate}  a certificate for a viewer of the cluster {cluster}, good for {lifetime}\n\
         {key}  its key: its holder sees all jobs in the dashboard, and can change nothing\n\
         \n\
         Next, join both in one file, and import that and {ca} into the browser:\n  \
         openssl pkcs12 -export -in {certificate} -inkey {key} -out {bundle}\n",
        bundle = dir.join(format!("{stem}.p12")).display(),
        cluster = quoted(cluster)
    ))
}

/// Returns the name of a cluster's file without its extension. The files of several clusters can share a directory.
fn file_stem(kind: &str, cluster: &str) -> String {
    if cluster == DEFAULT_CLUSTER {
        return kind.to_owned();
    }

    let safe_name = cluster.replace(|char: char| !char.is_alphanumeric() && char != '-', "_");
    format!("{kind}-{safe_name}")
}

/// Says for how long the certificate in an identity is valid. No certificate outlasts its authority.
fn describe_lifetime(identity: &str) -> anyhow::Result<String> {
    const HOUR_SECONDS: f64 = 3600.0;

    let expiries = Tls::from_identity_pem(identity)?.expiries();
    let hours = expiries.node.remaining_seconds as f64 / HOUR_SECONDS;
    let time = if hours < 48.0 {
        format!("{hours:.1} hours")
    } else {
        format!("{:.0} days", hours / 24.0)
    };

    if expiries.node.remaining_seconds < expiries.authority.remaining_seconds {
        return Ok(time);
    }
    Ok(format!("{time}, until the authority expires"))
}

/// Returns the name of the cluster as a node would choose it. clap does not read the variable, because it would then
/// conflict with the hosts of the other kind of certificate.
fn chosen_cluster(given: Option<&str>) -> Result<String, Failure> {
    match (given, variable("DCHAN_CLUSTER")) {
        (Some(given), _) => Ok(given.into()),
        (None, Some(name)) => cluster_name(&name.to_string_lossy())
            .map_err(|reason| Failure::new(Exit::Usage, anyhow!("DCHAN_CLUSTER: {reason}"))),
        (None, None) => Ok(DEFAULT_CLUSTER.into()),
    }
}

fn read_authority(files: &KeyPairFiles) -> anyhow::Result<Authority> {
    let certificate = read_authority_file(&files.certificate)?;
    let key = read_authority_file(&files.key)?;
    Ok(Authority::from_pem(&certificate, &key)?)
}

fn read_authority_file(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path)
        .with_context(|| format!("cannot read {}; `dchan certs init` makes it", path.display()))
}

/// The files of a certificate and its key.
struct KeyPairFiles {
    certificate: PathBuf,
    key: PathBuf,
}

impl KeyPairFiles {
    fn new(dir: &Path, name: &str) -> Self {
        Self { certificate: dir.join(format!("{name}.pem")), key: dir.join(format!("{name}.key")) }
    }

    /// Fails if one of the files exists: a certificate is of no use without its key.
    fn check_absent(&self) -> anyhow::Result<()> {
        for path in [&self.certificate, &self.key] {
            // A dangling symbolic link counts, too.
            if path.symlink_metadata().is_ok() {
                return Err(exists_error(path));
            }
        }
        Ok(())
    }

    /// Writes both files, or neither.
    fn write(&self, certificate: &str, key: &str) -> anyhow::Result<()> {
        create(&self.key, key, SECRET_MODE)?;
        if let Err(error) = create(&self.certificate, certificate, PUBLIC_MODE) {
            remove(&self.key);
            return Err(error);
        }
        Ok(())
    }
}

/// Creates a file, with these permissions on Unix. Fails if it exists.
fn create(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    #[cfg(not(unix))]
    let _unused = mode;

    let mut file = match options.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            return Err(exists_error(path));
        }
        Err(error) => return Err(write_error(path, error)),
    };

    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    if let Err(error) = written {
        // Nothing is ever overwritten, so a partial file would make the next attempt fail.
        remove(path);
        return Err(write_error(path, error));
    }
    Ok(())
}

/// Removes a file after a failed write.
fn remove(path: &Path) {
    // The caller reports the error of the write, which matters more than one of this removal.
    let _left = fs::remove_file(path);
}

fn exists_error(path: &Path) -> anyhow::Error {
    let path = path.display();
    anyhow!(
        "{path} is there already, and nothing is overwritten: move it away, or use another --dir"
    )
}

fn write_error(path: &Path, error: io::Error) -> anyhow::Error {
    anyhow::Error::from(error).context(format!("cannot write {}", path.display()))
}
