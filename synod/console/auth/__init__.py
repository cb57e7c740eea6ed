"""Authentication and authorization: sign-in, single sign-on, sessions, rights, and the account page."""
