"""Calls the API of any agent that answers."""
import functools
import http.client
import json
import ssl
from typing import Any, Optional

from oslo_config import cfg

Json = dict[str, Any]

cfg.CONF.register_opts([
    cfg.ListOpt('agents', default=['127.0.0.1:8443'],
                help='HOST:PORT of agents with MIDONET_API_LISTEN; the first that answers serves.'),
    cfg.StrOpt('token', secret=True, default='', help='A token of theirs that may write.'),
    cfg.StrOpt('ca_file', help="Their certificates or authority, PEM. Default: the system's."),
], group='midonet')


class AgentError(Exception):
    """No agent has done what was asked; the message says why for each."""


class Client:
    """Keeps no connection, so it may be shared by threads and over forks."""

    def __init__(self) -> None:
        self._last = ''

    def call(self, path: str, body: Optional[Json] = None, timeout_s: float = 20) -> Any:
        """Posts the body, or gets without one. The timeout is each agent's. Raises AgentError."""
        failures = []
        for agent in sorted(cfg.CONF.midonet.agents, key=lambda one: bool(one != self._last)):
            try:
                answer = _ask(agent, path, body, timeout_s)
            except (OSError, ValueError, http.client.HTTPException, AgentError) as error:
                failures.append(f'{agent}: {error}')
            else:
                self._last = agent
                return answer
        raise AgentError('; '.join(failures) or 'name an agent in [midonet] agents')


def _ask(agent: str, path: str, body: Optional[Json], timeout_s: float) -> Any:
    settings = cfg.CONF.midonet
    connection = http.client.HTTPSConnection(
        agent.removeprefix('https://'), timeout=timeout_s, context=_trust(settings.ca_file))
    try:
        # Neutron leaves addresses and times as objects at places.
        text = None if body is None else json.dumps(body, default=str).encode()
        headers = {'Authorization': f'Bearer {settings.token}'}
        connection.request('GET' if body is None else 'POST', path, text, headers)
        response = connection.getresponse()
        answer = json.load(response)
    finally:
        connection.close()
    if response.status != http.HTTPStatus.OK:
        raise AgentError(answer)
    return answer


@functools.cache
def _trust(ca_file: Optional[str]) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=ca_file)
