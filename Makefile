.PHONY: check fast lint test extended coverage docs options sim bugs bench
START ?= 0
SEEDS ?= 200
TESTS ?= tests
FAST = "not slow and not process and not service and not extended"
check:  ## before each commit: format, lint, layers, types, fast tests
	$(MAKE) --jobs=2 lint fast
fast:
	pytest -q --hypothesis-profile=quick -m $(FAST)
lint:  ## format, lint, layers, types
	ruff format --check . && ruff check .
	lint-imports
	mypy
test:  ## the fast tests only, while you work
	pytest -q -x --hypothesis-profile=quick -m $(FAST)
extended:  ## the long variants of tests, and more examples for each property
	pytest -q --hypothesis-profile=extended -m "(extended or hypothesis) and not service"
coverage:  ## the branches that TESTS reach in any process, in htmlcov/index.html
	coverage erase
	-coverage run -m pytest -q $(TESTS)
	coverage combine --quiet
	coverage html --quiet
	coverage report
docs:  ## the documentation, in docs/_build/index.html; a warning is an error
	python -m sphinx -W --keep-going -n -q docs docs/_build
options:  ## copy the declarations of options to docs/api/options.md and `Cluster`
	PYTHONPATH=. python docs/write_options.py
	ruff format -q src/parallelz/cluster/cluster.py
sim:  ## whole clusters under faults: SEEDS of them, beginning with seed START
	python tests/simulate.py --start $(START) --count $(SEEDS)
bugs:  ## plant bugs in the scheduler; which kinds of tests notice?
	python tests/planted_bugs.py
bench:  ## every figure, beside the peers that are installed
	python -m benchmarks
