//! Rooms (XEP-0045), direct invitations (XEP-0249) and self-ping (XEP-0410).

mod archiving;
mod configuring;
mod discovery;
mod entering;
mod inviting;
mod leaving;
mod moderating;
mod subscribing;
mod talking;

/// Where most scenes happen.
const HALL: &str = "hall@conference.capulet.lit";
