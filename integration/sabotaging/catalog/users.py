"""Faults in the permissions of users and tokens, and in the owners of leases and sessions."""

from sabotaging.faults import Fault

GUARD = "engines/tests/state/test_auth_guard.py::test_a_denied_operation_changes_nothing"
TOKENS = "engines/tests/state/test_tokens.py::"
OWNERS = "engines/tests/state/test_owners.py::"
ONLY_THE_OWNER = OWNERS + "test_only_the_owner_and_the_administrator_may_use_a_lease_or_a_session"
SMUGGLING = OWNERS + "test_not_even_a_token_of_root_can_name_another_user_or_read_credentials"
ADMISSION = "node/access/tests/test_admission.py::"
EVERY = "integration/security/test_every_operation.py::"
CLUSTER = "integration/security/test_tokens.py::"
DENIED_AGAIN = (
    "client/tests/connections/test_sessions.py::"
    "test_the_outcome_is_unknown_if_the_reply_was_lost_and_the_store_then_denies_the_write"
)
EARLY = (
    "node/tests/loop/test_large_deletes.py::"
    "test_only_the_keep_alive_of_a_token_that_will_be_allowed_gets_an_early_reply"
)

USERS: tuple[Fault, ...] = (
    Fault(
        name="users: a put if absent needs no permission to read",
        file="engines/auth/authorizer.py",
        before='return lack or (caller.read(key) if flags & (_PREV_KV | _IF_ABSENT) else "")',
        after="return lack",
        breaks="A user who may only write a key can find out whether it exists.",
        caught_by=GUARD,
    ),
    Fault(
        name="users: a claim ignores the permissions for its keys",
        file="engines/auth/authorizer.py",
        before="return _add(caller, operation) or caller.use_lease(operation[4])",
        after="return caller.use_lease(operation[4])",
        breaks="A user takes the jobs of other users.",
        caught_by=GUARD,
    ),
    Fault(
        name="users: a claim may use any lease",
        file="engines/auth/authorizer.py",
        before="return _add(caller, operation) or caller.use_lease(operation[4])",
        after="return _add(caller, operation)",
        breaks="A user attaches a key to the lease of another user.",
        caught_by=GUARD,
    ),
    Fault(
        name="users: an operation without a rule is allowed",
        file="engines/auth/authorizer.py",
        before="if lack := _ONLY_ROOT if rule is None else rule(self, operation):",
        after='if lack := "" if rule is None else rule(self, operation):',
        breaks="Every user can raise an alarm that stops all writes.",
        caught_by=GUARD,
    ),
    Fault(
        name="users: a token is not checked while auth is off",
        file="engines/auth/authorizer.py",
        before='lack = "" if ROOT in caller.roles else caller.check(operations)',
        after='lack = caller.check(operations) if tables.is_enabled else ""',
        breaks="Every token has all rights until etcd's auth is enabled.",
        caught_by=OWNERS
        + "test_a_token_is_checked_while_auth_is_off_and_the_error_names_what_is_missing",
    ),
    Fault(
        name="users: cached permissions outlast a change",
        file="engines/auth/authorizer.py",
        before="self._callers.clear()",
        after="pass",
        breaks="A user keeps a permission that was taken away.",
        caught_by=OWNERS
        + "test_a_change_of_permissions_and_a_revocation_apply_to_the_next_request",
    ),
    Fault(
        name="users: the owner of a lease or a session is ignored",
        file="engines/auth/authorizer.py",
        before="return not self.has_token if owner is None else bool(owner) and owner == self.name",
        after="return True",
        breaks="A tenant keeps the lock of another tenant alive.",
        caught_by=ONLY_THE_OWNER,
    ),
    Fault(
        name="users: a caller without a name counts as the administrator",
        file="engines/auth/authorizer.py",
        before="return not self.has_token if owner is None else bool(owner) and owner == self.name",
        after="return not self.has_token if owner is None else owner == self.name",
        breaks="A caller of the gateway ends the locks of the administrator.",
        caught_by=OWNERS + "test_no_user_may_use_a_lease_or_a_session_of_the_administrator",
    ),
    Fault(
        name="users: the owner of a lease is not stored",
        file="engines/leases.py",
        before="return numbers + stamp + encode_owner(lease.owner)",
        after="return numbers + stamp",
        breaks="After a restart, a tenant cannot renew its lease, but users of the etcd API can.",
        caught_by=ONLY_THE_OWNER,
    ),
    Fault(
        name="users: a request inherits the owner of the request before it",
        file="engines/state.py",
        before="table, self.leases.next_owner = self._table, ADMINISTRATOR",
        after="table = self._table",
        breaks="A lease of the administrator belongs to some tenant.",
        caught_by=OWNERS + "test_no_user_may_use_a_lease_or_a_session_of_the_administrator",
    ),
    Fault(
        name="users: a token may use the session of another user",
        file="engines/auth/authorizer.py",
        before="int(Op.SESSION): _session,",
        after='int(Op.SESSION): lambda caller, _: "",',
        breaks="A tenant reads the stored replies of another tenant.",
        caught_by=OWNERS + "test_only_the_owner_of_a_session_gets_its_stored_replies",
    ),
    Fault(
        name="users: a second header can replace the user of a token",
        file="transport/protocol/validation.py",
        before="if is_pair and len(operations) > 2:",
        after="if len(operations) > 2:",
        breaks="A token of root acts as any other user.",
        caught_by=SMUGGLING,
    ),
    Fault(
        name="users: a token can read credentials",
        file="transport/protocol/validation.py",
        before="if is_secret and any(header[0] in auth_ops.USER_HEADERS for header in headers):",
        after="if is_secret and any(header[0] == AS for header in headers):",
        breaks="A token gets the secret that signs the logins of the etcd API.",
        caught_by=SMUGGLING,
    ),
    Fault(
        name="users: the tokens of a deleted user stay",
        file="engines/auth/operations.py",
        before="tables.change((USER_FACT, name, None), *tokens)",
        after="tables.change((USER_FACT, name, None))",
        breaks="An old token gets the permissions of a later user of the same name.",
        caught_by=TOKENS + "test_a_new_user_does_not_inherit_the_tokens_of_a_deleted_one",
    ),
    Fault(
        name="users: the prefixes of a new token change any role",
        file="engines/auth/operations.py",
        before="if problem := self._why_not_own_role(name, user, role):",
        after='if problem := "":',
        breaks="A token for one prefix has all rights, or other users lose theirs.",
        caught_by=TOKENS + "test_a_refused_token_changes_nothing",
    ),
    Fault(
        name="users: a keep-alive is confirmed early without a check of its user",
        file="node/requests/early_renewals.py",
        before="if self._may_change_users or self._store.refusal_or_none(header, operations):",
        after="if self._may_change_users:",
        breaks="A program relies on a lease that was not renewed.",
        caught_by=EARLY,
    ),
    Fault(
        name="users: a keep-alive is confirmed early although its token is revoked before",
        file="node/requests/early_renewals.py",
        before="if self._may_change_users or self._store.refusal_or_none(header, operations):",
        after="if self._store.refusal_or_none(header, operations):",
        breaks="A program relies on a lease that was not renewed.",
        caught_by=EARLY,
    ),
    Fault(
        name="users: the node passes on every frame of a known token",
        file="node/access/admission.py",
        before="if not (denial := self._denial(key, operations)):",
        after="if True:",
        breaks="Every token can watch all keys, make backups and remove members.",
        caught_by=EVERY + "test_a_frame_is_allowed_only_by_its_rule",
    ),
    Fault(
        name="users: the request of a token gets no header",
        file="node/access/token_frames.py",
        before="request = schema.encode_request((as_token(key), *operations))",
        after="request = frame.request",
        breaks="The store takes the request for the administrator's.",
        caught_by=ADMISSION + "test_only_the_request_of_a_token_gets_a_header",
    ),
    Fault(
        name="users: a token can change the members",
        file="node/access/token_frames.py",
        before="return () if is_member_list(frame.request) else _AS_ROOT, frame",
        after="return (), frame",
        breaks="A tenant removes nodes from the cluster.",
        caught_by=EVERY + "test_an_operation_is_allowed_only_by_its_rule",
    ),
    Fault(
        name="users: the keys of a watch are not checked",
        file="node/access/token_frames.py",
        before="return reading(frame.key, frame.range_end), frame",
        after="return (), frame",
        breaks="A tenant receives the changes of other tenants.",
        caught_by=EVERY + "test_a_frame_is_allowed_only_by_its_rule",
    ),
    Fault(
        name="users: open watches are not checked again",
        file="node/runtime/node.py",
        before="self.watches.cancel_denied(self.admission.why_not_watch)",
        after="pass",
        breaks="A revoked token continues to receive all changes.",
        caught_by=CLUSTER
        + "test_a_change_reaches_open_connections_and_watches_before_any_later_event",
    ),
    Fault(
        name="users: a token is refused before the read index is applied",
        file="node/access/held_frames.py",
        before="return index is not None and index <= self._store.last_applied",
        after="return index is not None",
        breaks="A new token is refused finally by a node that lags.",
        caught_by=ADMISSION + "test_a_new_token_waits_until_the_node_has_applied_its_read_index",
    ),
    Fault(
        name="users: an earlier read index confirms a refusal",
        file="node/access/held_frames.py",
        before='if context == self._asker + b"%d" % self._round:',
        after="if True:",
        breaks="A new token is refused finally by a node that lags.",
        caught_by=ADMISSION
        + "test_a_read_index_confirms_only_the_frames_that_arrived_before_its_request",
    ),
    Fault(
        name="users: frames overtake a held frame",
        file="node/access/admission.py",
        before="if is_confirmed is None and identity in self.held.identities:",
        after="if False:",
        breaks="The writes of a pipeline are applied in another order.",
        caught_by=ADMISSION + "test_later_frames_of_a_connection_do_not_overtake_a_held_one",
    ),
    Fault(
        name="users: held frames have no limit",
        file="node/access/held_frames.py",
        before="if size_bytes > HELD_BYTES_MAX or not can_confirm:",
        after="if not can_confirm:",
        breaks="A stranger fills the memory of a node.",
        caught_by=ADMISSION + "test_the_memory_for_held_frames_is_limited",
    ),
    Fault(
        name="users: a denied repetition counts as not applied",
        file="client/connections/routing.py",
        before="if is_denied and not call.is_harmless:",
        after="if False:",
        breaks="A program takes an applied write for a refused one.",
        caught_by=DENIED_AGAIN,
    ),
)
