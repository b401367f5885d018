"""An HTTP client for the agents' API, with failover between agents."""
import functools
import http.client
import json
import ssl
from typing import Any, Optional

from oslo_config import cfg

Json = dict[str, Any]

cfg.CONF.register_opts([
    cfg.ListOpt('agents', default=['127.0.0.1:8443'],
                help='HOST:PORT of agents with MIDONET_API_LISTEN; they are tried in turn.'),
    cfg.StrOpt('token', secret=True, default='', help='An API token with write access.'),
    cfg.StrOpt('ca_file', help="CA certificate file (PEM). Default: the system's CAs."),
], group='midonet')


class AgentError(Exception):
    """A request failed on every agent. The message contains each failure."""


class Client:
    """A client without persistent connections, safe to share between threads and forks."""

    def __init__(self) -> None:
        self._last = ''

    def call(self, path: str, body: Optional[Json] = None, timeout_s: float = 20) -> Any:
        """Sends a POST, or a GET without a body. The timeout is per agent. Raises AgentError."""
        failures = []
        for agent in sorted(cfg.CONF.midonet.agents, key=lambda one: bool(one != self._last)):
            try:
                answer = _ask(agent, path, body, timeout_s)
            except (OSError, ValueError, http.client.HTTPException, AgentError) as error:
                failures.append(f'{agent}: {error}')
            else:
                self._last = agent
                return answer
        raise AgentError('; '.join(failures) or 'no agent is configured; set [midonet] agents')


def _ask(agent: str, path: str, body: Optional[Json], timeout_s: float) -> Any:
    settings = cfg.CONF.midonet
    connection = http.client.HTTPSConnection(
        agent.removeprefix('https://'), timeout=timeout_s, context=_trust(settings.ca_file))
    try:
        # Some of Neutron's fields contain address and time objects instead of strings.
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
