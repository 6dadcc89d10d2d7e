"""A command that runs until Ctrl-C ends quietly."""

from metastore.cli.terminal.interrupts import until_interrupted


def test_an_interrupt_before_the_start_of_a_coroutine_causes_no_warning(recwarn):
    async def request():
        pass

    def run(coroutine):
        raise KeyboardInterrupt

    with until_interrupted():
        run(request())
    assert not recwarn.list
