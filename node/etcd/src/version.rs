//! The programs that members run, and the versions of etcd that Quorate can follow.

use std::fmt;

/// A version of etcd, or of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub struct Version {
    pub major: u32,
    pub minor: u32,
    pub patch: u32,
}

/// For each minor version that Quorate follows, the first release that applies txns as Quorate does. Earlier releases
/// check permissions and the NOSPACE alarm differently in nested txns.
const FIRST_EQUAL: [Version; 3] = [Version::new(3, 5, 33), Version::new(3, 6, 14), Version::new(3, 7, 1)];

impl Version {
    /// The oldest version that Quorate follows.
    pub(crate) const OLDEST: Self = Self::new(3, 5, 0);

    /// Creates a version from its three numbers.
    #[must_use]
    pub const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self { major, minor, patch }
    }

    /// Parses a version such as `3.6.18`. A suffix such as `-rc.0` is ignored.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(['-', '+']).next()?.split('.').map(|number| number.parse().ok());
        let version = Self::new(numbers.next()??, numbers.next()??, numbers.next()??);
        numbers.next().is_none().then_some(version)
    }

    /// Returns the first release of this minor version beside which a Quorate member may vote, or `None` if Quorate
    /// cannot follow this minor version.
    #[must_use]
    pub(crate) fn first_for_voters(self) -> Option<Self> {
        FIRST_EQUAL.into_iter().find(|first| (first.major, first.minor) == (self.major, self.minor))
    }

    /// Returns whether Quorate can follow this version, at least as a learner.
    #[must_use]
    pub fn is_followed(self) -> bool {
        self.first_for_voters().is_some()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// The program that a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// etcd.
    Etcd {
        /// The version of the program.
        server: Version,
        /// The cluster's version, unless it is not decided yet.
        cluster: Option<Version>,
    },
    /// Quorate.
    Quorate {
        /// Whether the member has not applied the switch yet.
        follows_etcd: bool,
    },
}
