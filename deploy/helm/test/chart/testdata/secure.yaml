tls: {secret: shop-tls, gossipSecret: shop-gossip}
