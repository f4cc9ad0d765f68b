//! Certificates that `dchan certs` would not issue.

use dchan::reexports::rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
};
use tokio_postgres::Client;

use super::servers::Postgres;

/// The serial number of the server's certificate.
pub(crate) const SERIAL: u64 = 7;

pub(crate) type Authority = CertifiedIssuer<'static, KeyPair>;

pub(crate) fn authority(name: &str, last_year: i32) -> Authority {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(last_year, 1, 1);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Restarts the server with a certificate that has `localhost` only as its common name.
pub(crate) async fn serve_from(server: &mut Postgres, authority: &Authority) -> Client {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "localhost");
    params.serial_number = Some(SERIAL.into());

    let key = KeyPair::generate().unwrap();
    server.write("data/server.crt", &params.signed_by(&key, authority).unwrap().pem());
    server.write("data/server.key", &key.serialize_pem());
    server.restart().await
}
