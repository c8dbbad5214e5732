"""Block-level deduplication: data that the receiver already has is not sent.

Files are split by content-defined chunking, and each block is identified by its SHA-256. The
receiver indexes received files per tenant; the sender offers a file's blocks and sends the rest.
"""
