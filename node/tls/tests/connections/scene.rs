//! A cluster's CA, and a listener that reports the peers that it accepts.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_core::id::{CertificateId, ClusterId, NodeId};
use muster_core::time::Timestamp;
use muster_tls::{
    Acceptor, Authority, ConnectError, Credentials, Expected, Identity, KeyPair, Refused,
    ReloadableCredentials, SecureConnector, Subject, Trust,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc};

pub const DAY: Duration = Duration::from_secs(24 * 3600);
/// A test that hangs has failed.
const PATIENCE: Duration = Duration::from_secs(10);
/// The handshake timeout in these tests.
pub const HANDSHAKE: Duration = Duration::from_millis(300);

#[expect(clippy::disallowed_methods, reason = "certificates are judged by the real clock")]
pub fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    Timestamp(u64::try_from(since.as_millis()).unwrap())
}

pub fn node(id: u64) -> Subject {
    Subject::Node(NodeId(id))
}

/// A cluster with its CA.
pub struct Scene {
    pub cluster: ClusterId,
    pub authority: Authority,
}

impl Scene {
    pub fn new() -> Self {
        Self::of(ClusterId(0x1234))
    }

    pub fn of(cluster: ClusterId) -> Self {
        Self { cluster, authority: Authority::generate(cluster, now()).unwrap() }
    }

    pub fn trust(&self) -> Trust {
        Trust::new(self.cluster, vec![self.authority.certificate().clone()])
    }

    /// Credentials that are valid from yesterday until tomorrow.
    pub fn credentials(&self, subject: Subject, serial: u64) -> Credentials {
        self.credentials_between(subject, serial, Timestamp(now().0 - 86_400_000), now().plus(DAY))
    }

    pub fn credentials_between(
        &self,
        subject: Subject,
        serial: u64,
        begins: Timestamp,
        ends: Timestamp,
    ) -> Credentials {
        let certificate = CertificateId(serial);
        let identity = Identity { cluster: self.cluster, subject, certificate, begins, ends };
        let key = KeyPair::generate().unwrap();
        let signed = self.authority.sign(&key.request().unwrap(), &identity).unwrap();
        Credentials::new(key, vec![signed, self.authority.certificate().clone()], self.trust()).unwrap()
    }

    pub fn live(&self, subject: Subject, serial: u64) -> ReloadableCredentials {
        ReloadableCredentials::new(self.credentials(subject, serial)).unwrap()
    }

    pub async fn serve(&self, credentials: &Credentials) -> Server {
        let again = Credentials::from_pem(&credentials.to_pem(), &credentials.trust().to_pem()).unwrap();
        Server::start(ReloadableCredentials::new(again).unwrap()).await
    }
}

type AcceptResult = Result<Option<Identity>, Refused>;

/// Accepts all valid peers, and echoes their data.
pub struct Server {
    pub address: String,
    pub live: ReloadableCredentials,
    results: Mutex<mpsc::Receiver<AcceptResult>>,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Server {
    pub async fn start(live: ReloadableCredentials) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let acceptor = Acceptor::new(live.clone()).within(HANDSHAKE);
        let (sender, results) = mpsc::channel(16);
        let task = tokio::spawn(async move {
            loop {
                let (tcp, _) = listener.accept().await.unwrap();
                let (acceptor, sender) = (acceptor.clone(), sender.clone());
                tokio::spawn(async move {
                    match acceptor.accept(tcp, now()).await {
                        Ok(accepted) => {
                            sender.send(Ok(accepted.identity)).await.unwrap();
                            let (mut read, mut write) = tokio::io::split(accepted.stream);
                            // The client closes the connection.
                            let _ended = tokio::io::copy(&mut read, &mut write).await;
                        }
                        Err(refused) => sender.send(Err(refused)).await.unwrap(),
                    }
                });
            }
        });
        Self { address, live, results: Mutex::new(results), task }
    }

    /// The outcome of the next connection.
    pub async fn next(&self) -> AcceptResult {
        let mut results = self.results.lock().await;
        tokio::time::timeout(PATIENCE, results.recv()).await.expect("a connection in time").unwrap()
    }

    /// Connects and reads an echo, because with TLS 1.3 a client learns of a refusal only when it reads.
    pub async fn connect(
        &self,
        client: ReloadableCredentials,
        expected: Expected,
    ) -> Result<Connection, ConnectError> {
        let stream = SecureConnector::new(client, &self.address, expected).connect().await?;
        let mut connection = Connection(stream);
        connection.echo().await.map_err(ConnectError::Network)?;
        Ok(connection)
    }

    pub async fn plain(&self) -> TcpStream {
        TcpStream::connect(&self.address).await.unwrap()
    }
}

/// An open connection.
#[derive(Debug)]
pub struct Connection(pub muster_tls::ClientStream<TcpStream>);

impl Connection {
    pub async fn echo(&mut self) -> std::io::Result<()> {
        let mut answer = [0; 5];
        self.0.write_all(b"hello").await?;
        tokio::time::timeout(PATIENCE, self.0.read_exact(&mut answer)).await??;
        assert_eq!(&answer, b"hello");
        Ok(())
    }
}
