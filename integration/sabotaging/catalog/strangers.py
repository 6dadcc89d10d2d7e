"""Faults that let strangers in: at a gateway, and at the ports of `metastore etcd`."""

from sabotaging.faults import Fault

PORTS = "integration/security/test_every_port.py::"
ACCESS = "integration/security/test_gateway_access.py::"
STRANGERS = "node/membership/tests/registration/test_strangers.py::"
METHODS = PORTS + "test_every_grpc_method_serves_only_the_callers_of_its_rule[start_serve]"
SOCKETS = PORTS + "test_the_other_sockets_show_strangers_no_data_and_no_directory_id[start_etcd]"
CLIENTS = PORTS + "test_the_client_socket_serves_only_the_reader[start_etcd]"
ROUTES = PORTS + "test_every_http_route_serves_only_the_callers_of_its_rule[start_serve]"
FIRST_USER = ACCESS + "test_the_administrator_makes_the_first_user_and_its_login_ends_with_auth"
PASSWORD = ACCESS + "test_a_token_works_as_a_password_and_as_a_header"
STRANGER = STRANGERS + "test_a_stranger_neither_joins_nor_takes_the_place_of_a_member"

OPEN_PORTS: tuple[Fault, ...] = (
    Fault(
        name="strangers: the gateway accepts a URL from before a rotation",
        file="api/access/cluster_tokens.py",
        before="return self._cluster_keys.isdisjoint(cluster_keys)",
        after="return False",
        breaks="A URL that a thief has made with the old secret keeps its rights.",
        caught_by=ACCESS + "test_a_url_from_before_a_rotation_ends_at_the_gateway_too",
    ),
    Fault(
        name="strangers: a secret does not close the gateway",
        file="api/settings.py",
        before="return self.secret_file is not None and not self.insecure_anonymous",
        after="return False",
        breaks="Everybody who reaches the gateway reads and writes all keys.",
        caught_by=METHODS,
    ),
    Fault(
        name="strangers: a stranger has the cached anonymous identity",
        file="api/access/authenticator.py",
        before="if self._known_users.state is None or self._is_stranger(caller):",
        after="if self._known_users.state is None:",
        breaks="A stranger reads and writes all keys while auth is off.",
        caught_by=METHODS,
    ),
    Fault(
        name="strangers: the guard lets unary calls pass",
        file="api/access/guard.py",
        before="await self.admit(caller)",
        inside="Guard._serve_once",
        breaks="A stranger sees the members and the status.",
        caught_by=METHODS,
    ),
    Fault(
        name="strangers: the guard lets streams pass",
        file="api/access/guard.py",
        before="await self.admit(caller)",
        inside="Guard._serve_admitted",
        breaks="A stranger keeps leases alive.",
        caught_by=METHODS,
    ),
    Fault(
        name="strangers: the metrics of a gateway need no credential",
        file="api/web/app.py",
        before="await self._admit(caller_of(request))",
        after="pass",
        breaks="A stranger reads the metrics at the port of the API.",
        caught_by=ROUTES,
    ),
    Fault(
        name="strangers: a token is sent as the name of its user",
        file="api/access/identity.py",
        before="if self.token_key:",
        after="if False:",
        breaks="Every token has all rights while auth is off.",
        caught_by=METHODS,
    ),
    Fault(
        name="strangers: every user moves the leader",
        file="api/services/maintenance.py",
        before="if self._moves_need_root:",
        after="if False:",
        breaks="A reader makes the writes of all users wait.",
        caught_by=METHODS,
    ),
    Fault(
        name="strangers: a token renews leases anonymously",
        file="api/services/lease.py",
        before="if not self._has_cluster_token:",
        after="if True:",
        breaks="A tenant keeps the lock of another tenant alive.",
        caught_by=METHODS,
    ),
    Fault(
        name="strangers: keep-alives have the rights of the gateway",
        file="api/node_client.py",
        before="header = () if self.access is None else (_ANONYMOUS,)",
        after="header = ()",
        breaks="A user with a password renews the leases of tokens.",
        caught_by=FIRST_USER,
    ),
    Fault(
        name="strangers: a JWT outlives auth",
        file="api/access/authenticator.py",
        before=(
            "if not state.is_enabled and (self.needs_credential or not self._tokens.outlives_auth):"
        ),
        after="if not state.is_enabled and not self._tokens.outlives_auth:",
        breaks="After `auth disable`, every user with a JWT is an administrator.",
        caught_by=FIRST_USER,
    ),
    Fault(
        name="strangers: a token is the password of every user",
        file="api/access/authenticator.py",
        before='if token is None or name not in ("", token.identity.user):',
        after="if token is None:",
        breaks="A program logs in under a wrong name without an error.",
        caught_by=PASSWORD,
    ),
    Fault(
        name="strangers: a watch sends events before it checks its token",
        file="api/access/guard.py",
        before="if not _has_only_events_up_to(reply, stream.revision):",
        after="if False:",
        breaks="A revoked token receives changes from after its revocation.",
        caught_by=ACCESS + "test_a_watch_gets_no_event_from_after_the_revocation",
    ),
    Fault(
        name="strangers: idle streams are not checked",
        file="api/access/guard.py",
        before="stream.waiting.reschedule(0)",
        after="pass",
        breaks="A revoked token keeps its streams.",
        caught_by=ACCESS + "test_a_revocation_ends_streams_that_send_nothing",
    ),
    Fault(
        name="strangers: a stream ignores lost permissions",
        file="api/access/guard.py",
        before="if not (stream.rights <= token.rights or ROOT in token.rights):",
        after="if False:",
        breaks="A token continues to watch keys that it may no longer read.",
        caught_by=ACCESS + "test_a_stream_ends_when_its_user_loses_a_permission",
    ),
    Fault(
        name="strangers: every connection has a certificate",
        file="api/listener/protocol_detection.py",
        before='return Peer(address, name, bool(self._transport.get_extra_info("peercert")))',
        after="return Peer(address, name, True)",
        breaks="A stranger has all rights at an http URL.",
        caught_by=ACCESS + "test_a_trusted_certificate_has_all_rights_until_auth_is_enabled",
    ),
    Fault(
        name="strangers: the browser gets the secret as an argument",
        file="client/command/cluster/dashboard.py",
        before="click.launch(page.as_uri())",
        after="click.launch(url)",
        breaks="Every user of the machine can use `metastore dashboard --open`.",
        caught_by=ACCESS + "test_the_dashboard_command_has_only_the_rights_of_its_token",
    ),
    Fault(
        name="strangers: https peer URLs need no secret",
        file="client/command/etcd/etcd_mapping.py",
        before="if has_https and not flags.has_keys:",
        after="if False:",
        breaks="The nodes of `metastore etcd` send in plain text what etcd encrypts.",
        caught_by=("client/tests/launchers/test_etcd_flags.py::test_https_peer_urls_need_a_secret"),
    ),
    Fault(
        name="strangers: the client socket of `metastore etcd` serves strangers",
        file="node/access/admission.py",
        before="if self.membership is not None and key != OWN_GATEWAY:",
        after="if False:",
        breaks="Everybody reads and writes all keys at the peer port + 3000.",
        caught_by=CLIENTS,
    ),
    Fault(
        name="strangers: every connection is the own gateway",
        file="transport/client_socket.py",
        before='return parts, OWN_GATEWAY if is_own else ""',
        after="return parts, OWN_GATEWAY",
        breaks="Everybody reads and writes all keys at the peer port + 3000.",
        caught_by=CLIENTS,
    ),
    Fault(
        name="strangers: a client has the id of a forwarded client",
        file="transport/client_socket.py",
        before=(
            "has_chosen_id = len(identity) != _ASSIGNED_ID_BYTES if is_reserved else self._has_keys"
        ),
        after="has_chosen_id = self._has_keys and not is_reserved",
        breaks="The reply to a stranger ends the process of the node.",
        caught_by=(
            "transport/tests/sockets/test_connection_ids.py::"
            "test_no_client_can_use_the_id_of_a_forwarded_client"
        ),
    ),
    Fault(
        name="strangers: a stranger changes the members",
        file="node/access/strangers.py",
        before="if len(changes) != 1 or changes[0][0] not in (ChangeKind.ENROLL, *JOINS):",
        after="if not changes:",
        breaks="A stranger adds and removes members.",
        caught_by=STRANGERS + "test_a_stranger_makes_no_other_change",
    ),
    Fault(
        name="strangers: an added member registers from any address",
        file="node/access/strangers.py",
        before="return change if is_free and addresses == member.addresses else None",
        after="return change if is_free else None",
        breaks="A stranger becomes a member, and receives all data.",
        caught_by=STRANGER,
    ),
    Fault(
        name="strangers: a stranger replaces a member",
        file="node/access/strangers.py",
        before="is_free = is_restored or node_id not in membership.active_ids",
        after="is_free = True",
        breaks="A stranger takes the place of a member that is down.",
        caught_by=STRANGER,
    ),
    Fault(
        name="strangers: the listed cipher suites are ignored",
        file="transport/encryption/tls.py",
        before="context.set_ciphers(ciphers)",
        after="pass",
        breaks="Clients connect with cipher suites that the operator has ruled out.",
        caught_by="integration/etcd/test_etcd_start.py::"
        "test_a_tls_gateway_serves_http_and_grpc_and_uses_the_common_name_as_the_user",
    ),
    Fault(
        name="strangers: a registration moves a member",
        file="node/access/strangers.py",
        before="kept = addresses if len(membership.members) == 1 else member.addresses",
        after="kept = addresses",
        breaks="The leader sends the data of a member to a stranger.",
        caught_by=STRANGERS + "test_only_a_sole_member_moves_by_its_registration",
    ),
    Fault(
        name="strangers: the status shows the directories",
        file="node/monitoring/status_board.py",
        before="self._hides_directories = settings.serves_only_gateway",
        after="self._hides_directories = False",
        breaks="A stranger can pose as a member.",
        caught_by=SOCKETS,
    ),
    Fault(
        name="strangers: a verdict shows the directory",
        file="transport/peers/peer_transport.py",
        before="self._answer_header = encode_header(self._header._replace(directory_id=0))",
        after="self._answer_header = encode_header(self._header)",
        breaks="A stranger can pose as a member.",
        caught_by=SOCKETS,
    ),
    Fault(
        name="strangers: a declined snapshot shows the directory",
        file="transport/snapshots/snapshot_receiver.py",
        before="self._header = encode_header(Header(cluster_id, node_id, 0, incarnation))",
        after=(
            "self._header = encode_header(Header(cluster_id, node_id, directory_id, incarnation))"
        ),
        breaks="A stranger can pose as a member, and install a snapshot.",
        caught_by=SOCKETS,
    ),
)
