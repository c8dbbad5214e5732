"""The images of the whole cluster. A node's own records stay the truth about its files.

``records``     what the shared state holds
``catalog``     where the copies of an image are, and which image a reference means
``names``       gives a new image a name that means no other content
``reconciler``  publishes this node's images, adopts those of shared pools, removes deleted ones
``uses``        publishes what needs an image on this node
``survey``      asks all nodes for their images, and shows them
``deletion``    deletes an image unless some node uses it
``service``     puts these together
"""
