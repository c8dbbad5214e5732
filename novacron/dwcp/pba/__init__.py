"""PBA: predicts the bandwidth of links, and shares it by that prediction."""
