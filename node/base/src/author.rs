//! The author of a change from the command line, such as `alice (node token)`.
//!
//! Nothing verifies the user's name. So it gives no rights, and the credential always follows it.

/// The credential of a command that asks a node.
pub const NODE_TOKEN: &str = "node token";
/// The credential of a command that works directly in the store.
pub(crate) const COMMAND_LINE: &str = "command line";
/// The HTTP header in which a command names its user.
pub const USER_HEADER: &str = "x-muster-user";
const USER_CHARS_MAX: usize = 32;

/// Replaces the characters with which a name could imitate an account, a token or
/// a line of the log.
fn sanitize(user: &str) -> String {
    let safe = |char: char| {
        if char.is_ascii_alphanumeric() || ".-".contains(char) {
            char
        } else {
            '_'
        }
    };
    user.chars().take(USER_CHARS_MAX).map(safe).collect()
}

/// The user who runs this process, also through sudo or doas. Empty: unknown.
pub fn local_user() -> String {
    let user = ["SUDO_USER", "DOAS_USER", "USER"]
        .into_iter()
        .find_map(|name| std::env::var(name).ok());
    sanitize(&user.unwrap_or_default())
}

/// The author who has this credential, and claims to be this user.
pub fn claimed(user: &str, credential: &str) -> String {
    if user.is_empty() {
        credential.to_owned()
    } else {
        format!("{} ({credential})", sanitize(user))
    }
}

/// The author of the work that this process does directly in the store.
pub fn of_command() -> String {
    claimed(&local_user(), COMMAND_LINE)
}
