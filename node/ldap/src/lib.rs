//! A client for LDAP directories.
