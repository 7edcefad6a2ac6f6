//! Converts textual mount options to the form that the kernel accepts.

use nix::mount::MsFlags;

/// The options that the kernel accepts for all types, each with its opposite.
const FLAGS: [(&str, &str, MsFlags); 12] = [
    ("ro", "rw", MsFlags::MS_RDONLY),
    ("nosuid", "suid", MsFlags::MS_NOSUID),
    ("nodev", "dev", MsFlags::MS_NODEV),
    ("noexec", "exec", MsFlags::MS_NOEXEC),
    ("sync", "async", MsFlags::MS_SYNCHRONOUS),
    ("dirsync", "", MsFlags::MS_DIRSYNC),
    ("noatime", "atime", MsFlags::MS_NOATIME),
    ("nodiratime", "diratime", MsFlags::MS_NODIRATIME),
    ("relatime", "norelatime", MsFlags::MS_RELATIME),
    ("strictatime", "nostrictatime", MsFlags::MS_STRICTATIME),
    ("lazytime", "nolazytime", MsFlags::MS_LAZYTIME),
    ("silent", "loud", MsFlags::MS_SILENT),
];
/// Options that only control who mounts the file system, and when.
const NOT_FOR_THE_KERNEL: [&str; 8] =
    ["defaults", "auto", "noauto", "user", "nouser", "nofail", "_netdev", ""];

/// The arguments for the kernel.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Options {
    pub flags: MsFlags,
    /// The options specific to the file system type.
    pub data: String,
}

impl Options {
    pub(super) fn read(text: &str) -> Self {
        let mut flags = MsFlags::empty();
        let mut data = Vec::new();
        for word in text.split(',').map(str::trim) {
            if let Some((_, _, flag)) = FLAGS.iter().find(|(name, _, _)| *name == word) {
                flags |= *flag;
            } else if let Some((_, _, flag)) =
                FLAGS.iter().find(|(_, back, _)| *back == word && !word.is_empty())
            {
                flags &= !*flag;
            } else if !NOT_FOR_THE_KERNEL.contains(&word) && !word.starts_with("x-") {
                data.push(word);
            }
        }
        Self { flags, data: data.join(",") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_options_are_split_into_flags_and_data() {
        let (ro, noatime) = (MsFlags::MS_RDONLY, MsFlags::MS_NOATIME);
        for (text, flags, data) in [
            ("", MsFlags::empty(), ""),
            ("defaults,nofail,x-systemd.automount", MsFlags::empty(), ""),
            ("noatime, ro", ro | noatime, ""),
            ("ro,noatime,rw", noatime, ""),
            ("noatime,data=journal,commit=1", noatime, "data=journal,commit=1"),
        ] {
            assert_eq!(Options::read(text), Options { flags, data: data.to_owned() }, "{text}");
        }
    }
}
