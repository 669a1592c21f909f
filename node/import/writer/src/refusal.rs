//! The reasons for which an import or a restore leaves a whole address out.

/// Why an account, a room or a publish-subscribe node is left out with all its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It was removed on Muster after an earlier import.
    RemovedHere,
    /// Muster has an account of this name that no import created.
    ExistsHere,
    /// Muster has a room of this name that no import created.
    RoomExistsHere,
    /// The room is not persistent.
    TemporaryRoom,
    /// The room has subscribers, and a node or a site has a version without subscriptions.
    NotUpgraded,
    /// The store shows that an earlier account of this name is being removed.
    BeingRemoved,
    /// A setting still gives a right to a removed account of this name.
    StillNamed,
    /// The keys of the account are too costly to check.
    TooManyIterations,
    /// The source has no password for the account.
    NoPassword,
    /// The name has its home at another site.
    Elsewhere,
    /// A node has answered that an earlier account of this name is being removed.
    NotPurged,
    /// The address is moving between sites.
    Moving,
    /// The publish-subscribe service runs at the primary site, and this is another site.
    ServiceAtPrimary,
}

impl Refusal {
    /// The reason and the advice, for the report.
    pub fn text(self) -> &'static str {
        match self {
            Self::RemovedHere => {
                "It was removed on Muster after an earlier import, and does not come back."
            }
            Self::ExistsHere => {
                "Muster has an account of this name that no import created. It gets no data, contacts \
                 or rights of the old account. If both belong to one user, remove it with `muster user remove` while a node runs, \
                 and import again."
            }
            Self::RoomExistsHere => "Muster has a room of this name that no import created.",
            Self::TemporaryRoom => "It is temporary, so it ends when its occupants leave.",
            Self::NotUpgraded => {
                "It has subscribers, and a node or a site last ran an older version. \
                 Start the new version on all nodes of all sites, and import again."
            }
            Self::BeingRemoved => {
                "An earlier account of this name is being removed. Import again when a running node has finished that."
            }
            Self::StillNamed => {
                "A setting, such as admin.admins, still names a removed account of this name. \
                 Remove the address there, and import again."
            }
            Self::TooManyIterations => {
                "Its keys have more than a million iterations, so login attempts could overload a node."
            }
            Self::NoPassword => {
                "The source has no password for it, so probably it was deleted. If the old server used LDAP, \
                 configure [domain.accounts] and import again."
            }
            Self::Elsewhere => {
                "The name has its home at another site. Only a command at that site can change its data."
            }
            Self::NotPurged => {
                "An earlier account of this name is being removed. Run the command again in a minute."
            }
            Self::Moving => {
                "It is moving between sites. Run the command again when the move has ended."
            }
            Self::ServiceAtPrimary => {
                "The publish-subscribe service runs at the primary site. Run the command there too."
            }
        }
    }
}
