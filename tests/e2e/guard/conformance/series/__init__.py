"""Writers and revocations during a seeded series of restores, promotions and outages."""
