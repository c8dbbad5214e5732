"""Commands for images, pools and replicas."""
