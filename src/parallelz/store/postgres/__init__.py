"""A history on a PostgreSQL server, which many clusters can share. Read `store` first."""
