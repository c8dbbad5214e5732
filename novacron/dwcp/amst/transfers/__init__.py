"""File transfers and byte streams: requests use the peer session, content uses a link.

Start at ``transfers``. A file then passes these modules:

* at the sender: ``outgoing`` (retries), ``attempt`` (all files over one link), ``outgoing_file``;
* at the receiver: ``handlers``, ``incoming`` (the transfer), ``reception`` (all files over one
  link), ``incoming_file``.

``options`` is what an operator can choose, ``messages`` the protocol, ``store`` and ``journal`` the
state that survives a restart. ``paths``, ``sources`` and ``targets`` touch the file system.
"""
