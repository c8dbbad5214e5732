"""ACP, adaptive congestion prevention: measures the path to each peer, and keeps its queues short.

``sampler`` feeds a ``window`` of measurements for each peer. ``algorithms`` chooses the TCP congestion
control. ``queue`` decides how fast a link may send, and ``pacer`` applies that.
"""
