import pytest

from tests.deploy.project import build_images, engine_problem


@pytest.fixture(scope="session")
def images() -> None:
    if problem := engine_problem():
        pytest.skip(problem)
    build_images()
