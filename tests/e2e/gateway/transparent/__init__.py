"""The transparent mode of the gateway, with clients that know nothing of ringfence."""
