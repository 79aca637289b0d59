"""How the client reaches a gateway: addresses, credentials, channels and retries."""
