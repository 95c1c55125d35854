<Components>
  <e Name="TOP" Container="SITE" ImplLang="cpp" Type="IDL:t:1.0"/>
  <e Name="LOST" Container="powerContainr" ImplLang="java" Type="IDL:t:1.0"/>
  <e Name="*" Container="*" ImplLang="py" Type="IDL:t:1.0"/>
</Components>
