//! Counters of rejected datagrams by reason. They make a flood visible, at the cost of a few comparisons per datagram.

use serde::{Deserialize, Serialize};

use super::DatagramError;

macro_rules! rejections {
    ($($(#[$doc:meta])* $name:ident = $field:ident;)*) => {
        /// The reason why a datagram was dropped without effect or response.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Rejection { $($(#[$doc])* $name),* }

        impl Rejection {
            /// All reasons.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The stable name in metrics.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => stringify!($field)),* }
            }
        }

        /// The number of rejected datagrams for each reason.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct Rejections { $($field: u64),* }

        impl Rejections {
            /// Increments the counter for this reason.
            pub fn count(&mut self, rejection: Rejection) {
                match rejection { $(Rejection::$name => self.$field = self.$field.saturating_add(1)),* }
            }

            /// Returns the count for this reason.
            #[must_use]
            pub const fn of(&self, rejection: Rejection) -> u64 {
                match rejection { $(Rejection::$name => self.$field),* }
            }
        }
    };
}

rejections! {
    /// Not a Muster datagram, or too short to be one.
    Foreign = foreign;
    /// An unsupported format version.
    Version = version;
    /// Not valid in this direction, for example because it was reflected to its sender.
    Direction = direction;
    /// From another cluster or incarnation.
    Cluster = cluster;
    /// For an unknown session.
    Session = session;
    /// The MAC is invalid for the session's key.
    Mac = mac;
    /// Too long, of an unknown kind, or with a value out of range.
    Malformed = malformed;
    /// From a node that does not own the session.
    Node = node;
    /// Too old, or received more often than it can legitimately be sent.
    Replayed = replayed;
}

impl From<DatagramError> for Rejection {
    fn from(error: DatagramError) -> Self {
        match error {
            DatagramError::Foreign => Self::Foreign,
            DatagramError::Version(_) => Self::Version,
            DatagramError::Direction(_) => Self::Direction,
            DatagramError::Kind(_) | DatagramError::Malformed => Self::Malformed,
            DatagramError::Tag => Self::Mac,
        }
    }
}
