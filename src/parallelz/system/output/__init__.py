"""What users see: standard streams, terminals, logs and warnings."""
