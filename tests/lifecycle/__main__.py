import sys

from tests.lifecycle.command import main

sys.exit(main())
