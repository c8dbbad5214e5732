"""PBA: predicts the bandwidth of links and allocates it accordingly."""
