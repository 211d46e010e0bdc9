"""The worker of a job."""
