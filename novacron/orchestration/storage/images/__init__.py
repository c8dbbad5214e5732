"""Cluster-wide images. Each node's own records are authoritative for its files.

``records``     what the cluster state holds
``locator``     where the copies of an image are, and which image a reference means
``names``       gives a new image a name that no other content has
``reconciler``  publishes this node's images, adopts those of shared pools, removes deleted ones
``uses``        publishes what uses an image on this node
``survey``      queries all nodes for their images
``deletion``    deletes an image unless some node uses it
``service``     runs these
``local``       imports, downloads and deletes the files on this node
``fetcher``     copies an image from another node
``cdroms``      changes a drive's ISO; not in ``storage``, which works without fetching images
"""
