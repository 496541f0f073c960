"""The default history: an SQLite file in the profile. Read `store` first."""
