"""People: users, their logins and their roles. No boot imports this package.

``records``    what the cluster state holds
``person``     a login's rights, and the principal that they give for one call
``accounts``   reads and changes the records
``checks``     checks a login on any node
``ledger``     opens, lists and revokes logins
``local``      users with a password; ``throttle`` slows guessing down
``provider``   users of an OpenID Connect provider; ``oidc`` speaks its protocol
``directory``  users of Active Directory or another LDAP directory
``claims``     a person's name and groups, as a provider reports them
``issuers``    what a new issuer does to the users; ``provider_settings`` changes the provider
``grants``     roles of users and of groups
``members``    the people of one project
``relay``      passes a call to a voter, with its proof
``lanes``      keeps the queues of different callers apart
``wiring``     builds the above
"""
