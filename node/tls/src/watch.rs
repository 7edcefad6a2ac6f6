//! Records why a client connection ended, as a typed value.
//!
//! With TLS 1.3 a server rejects a client certificate after the client has finished its handshake, so the alert arrives at the
//! first read. The reader is then the HTTP/2 library, which keeps only the text of an I/O error. The cause is therefore
//! recorded at the stream, before HTTP/2 sees it.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use hyper_util::rt::TokioIo;
use rustls::AlertDescription;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tonic::transport::Uri;

use crate::ClientStream;
use crate::connect::SecureConnector;
use crate::error::ConnectError;

/// Why a connection ended, if the cause may be a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disconnect {
    /// The server reported that the client certificate was revoked.
    CertificateRevoked,
    /// The server reported that the client certificate is expired or not yet valid.
    CertificateExpired,
    /// The server reported that it cannot verify the client certificate with a CA that it trusts.
    CertificateUntrusted,
    /// The server reported that it does not accept the client certificate, for another reason.
    CertificateNotAccepted,
    /// The server's certificate was not signed by a CA that the client trusts.
    UntrustedServer,
    /// The connection was closed or reset. A reset can discard an alert before the client reads it.
    Closed,
}

impl Disconnect {
    fn from_alert(alert: AlertDescription) -> Option<Self> {
        use AlertDescription as Alert;
        match alert {
            Alert::CertificateRevoked => Some(Self::CertificateRevoked),
            Alert::CertificateExpired => Some(Self::CertificateExpired),
            Alert::UnknownCA | Alert::BadCertificate | Alert::CertificateUnknown | Alert::DecryptError => {
                Some(Self::CertificateUntrusted)
            }
            Alert::AccessDenied | Alert::CertificateRequired | Alert::UnsupportedCertificate => {
                Some(Self::CertificateNotAccepted)
            }
            _ => None,
        }
    }

    fn from_io(error: &io::Error) -> Option<Self> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::AlertReceived(alert)) => Self::from_alert(*alert),
            _ => matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof).then_some(Self::Closed),
        }
    }

    fn from_connect(error: &ConnectError) -> Option<Self> {
        match error {
            ConnectError::UntrustedServer => Some(Self::UntrustedServer),
            ConnectError::Alert(alert) => Self::from_alert(*alert),
            ConnectError::Network(error) => Self::from_io(error),
            ConnectError::Tls(_)
            | ConnectError::UnexpectedPeer { .. }
            | ConnectError::Certificate(_)
            | ConnectError::TooSlow => None,
        }
    }
}

/// A handle from which to read why a [`WatchedConnector`]'s connection ended.
#[derive(Clone, Debug, Default)]
pub struct DisconnectWatch(Arc<Mutex<Option<Disconnect>>>);

impl DisconnectWatch {
    /// Returns a connector that reports to this handle.
    #[must_use]
    pub fn connector(&self, inner: SecureConnector) -> WatchedConnector {
        WatchedConnector { inner, watch: self.clone() }
    }

    /// Returns the recorded cause; `None` if the connection is open or failed for an unrelated reason.
    #[must_use]
    pub fn cause(&self) -> Option<Disconnect> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the most specific cause: the close that follows an alert does not replace the alert.
    fn record(&self, cause: Option<Disconnect>) {
        let mut recorded = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if cause.is_some() && matches!(*recorded, None | Some(Disconnect::Closed)) {
            *recorded = cause;
        }
    }
}

/// A [`SecureConnector`] whose connections report to a [`DisconnectWatch`].
#[derive(Clone, Debug)]
pub struct WatchedConnector {
    inner: SecureConnector,
    watch: DisconnectWatch,
}

impl WatchedConnector {
    /// Connects.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn connect(&self) -> Result<WatchedStream, ConnectError> {
        self.watched(self.inner.connect().await)
    }

    /// Performs only the handshake, on a stream that already leads to the agent, such as a tunnel.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn connect_over<T>(&self, stream: T) -> Result<WatchedStream<T>, ConnectError>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        self.watched(self.inner.connect_over(stream).await)
    }

    fn watched<T>(
        &self,
        connected: Result<ClientStream<T>, ConnectError>,
    ) -> Result<WatchedStream<T>, ConnectError> {
        let inner = connected.inspect_err(|error| self.watch.record(Disconnect::from_connect(error)))?;
        Ok(WatchedStream { inner, watch: self.watch.clone() })
    }
}

impl tower::Service<Uri> for WatchedConnector {
    type Response = TokioIo<WatchedStream>;
    type Error = ConnectError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect().await.map(TokioIo::new) })
    }
}

/// A client connection that reports to a [`DisconnectWatch`].
#[derive(Debug)]
pub struct WatchedStream<S = TcpStream> {
    inner: ClientStream<S>,
    watch: DisconnectWatch,
}

impl<S: AsyncRead + AsyncWrite + Unpin> WatchedStream<S> {
    /// Returns the result of a write. A server closes the connection right after its alert, so a write can fail while the alert
    /// is still unread; it is read first. The wait is short, because a closed socket is always readable.
    fn written<T>(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        result: io::Result<T>,
    ) -> Poll<io::Result<T>> {
        let cause = result.as_ref().err().and_then(Disconnect::from_io);
        if cause == Some(Disconnect::Closed) {
            let _recorded = ready!(self.as_mut().poll_read(cx, &mut ReadBuf::new(&mut [0])));
        }
        self.watch.record(cause);
        Poll::Ready(result)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for WatchedStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { inner, watch } = self.get_mut();
        let space = buf.remaining();
        ready!(Pin::new(inner).poll_read(cx, buf))
            .inspect_err(|error| watch.record(Disconnect::from_io(error)))?;
        if space > 0 && buf.remaining() == space {
            watch.record(Some(Disconnect::Closed));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WatchedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.inner).poll_write(cx, buf));
        self.written(cx, result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.inner).poll_flush(cx));
        self.written(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.inner).poll_shutdown(cx));
        self.written(cx, result)
    }
}
