"""The web UI's static files and browser sessions. The UI uses the API for everything else."""
