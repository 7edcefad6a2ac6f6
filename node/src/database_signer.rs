//! Lets the runner of a database sign certificates with `muster_tls`.

use std::collections::BTreeSet;
use std::error::Error;
use std::ops::Range;

use muster_core::time::Timestamp;
use muster_runners::replica::postgres::certificates::Signer;
use muster_tls::database;

pub struct DatabaseSigner;

impl Signer for DatabaseSigner {
    fn ca_certificate(&self, ca_key: &str) -> Option<String> {
        database::ca_certificate(ca_key).ok()
    }

    fn issue_server(
        &self,
        ca_key: &str,
        names: &BTreeSet<String>,
        validity: Range<Timestamp>,
    ) -> Result<String, Box<dyn Error>> {
        Ok(database::issue_server(ca_key, names, validity)?)
    }
}
