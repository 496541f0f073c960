"""The depot, which serves the large values of a host and fetches others. Read `depot` first."""
