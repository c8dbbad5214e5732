from tests.api.logins.people import cheap_hashes as cheap_hashes
