"""The chaos run in transparent mode, with clients that send no key, take no lease and send no version."""
