"""Real directories for the tests of logins: Samba as a domain controller, and OpenLDAP."""
