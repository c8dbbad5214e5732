"""People from Active Directory or another LDAP directory, behind the password login.

``connection``  speaks LDAP over verified TLS
``reader``      finds people, their state and their groups
``lockout``     keeps guesses below the directory's own limit
``servers``     chooses a server that works
``users``       turns a person into a user of the cluster
``passwords``   logs a person in
``rechecks``    ends and changes access as the directory says
``settings``    sets, tests and removes the directory
``doctor``      the doctor's check
``wiring``      builds the above
"""
